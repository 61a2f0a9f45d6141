//! Transport: sockets, TLS, and the code that moves the bytes of a session.

#[cfg(feature = "tokio")]
pub mod dialer;
pub(crate) mod exchange;
pub(crate) mod nonblocking;
pub(crate) mod retransmission;
pub(crate) mod security;
pub(crate) mod silence;
pub(crate) mod socket;
pub(crate) mod source;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
