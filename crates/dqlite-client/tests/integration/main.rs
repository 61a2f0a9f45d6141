//! Tests of the client, with scripted, simulated and upstream servers.

#[cfg(all(feature = "deadpool", feature = "refinery", feature = "stream"))]
mod adapters;
mod coordination;
mod scripted;
mod sim;
mod stock_engine;
