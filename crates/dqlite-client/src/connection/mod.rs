//! Connections: one implementation, driven by tokio or by blocking calls.

pub(crate) mod blocking;
pub(crate) mod shared;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
