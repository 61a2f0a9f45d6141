//! Tests of the client, with scripted, simulated and upstream servers.

#[cfg(all(feature = "deadpool", feature = "refinery", feature = "stream"))]
mod adapters;
mod coordination;
#[cfg(feature = "derive")]
mod derive;
mod scripted;
mod sim;
mod upstream;
