//! Finding the leader of a cluster and opening a session with it.
//!
//! `discovery` decides whom to ask, and `search_run` drives it on either transport. A `Config`
//! holds the state of `discovery`, and this module uses `Config`; one module for both would be an
//! import cycle.

pub(crate) mod blocking;
pub(crate) mod handshake;
mod local_session;
mod near_node;
mod nonblocking_probe;
mod probe_error;
mod probes;
mod search_run;
mod search_setup;
mod silent_leader;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
