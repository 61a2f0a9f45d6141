//! Small tools that import no other part of the client.

pub mod backoff;
pub mod circuit_breaker;
pub(crate) mod clock;
pub mod duration;
pub(crate) mod environment;
pub mod secrets;
pub mod whole_file;
