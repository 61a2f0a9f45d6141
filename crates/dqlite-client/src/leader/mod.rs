//! Finding the leader of a cluster and opening a session with it.

pub(crate) mod blocking;
pub(crate) mod handshake;
mod local_session;
mod nonblocking_probe;
mod search_run;
mod search_setup;
mod silent_leader;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
