//! The errors of the protocol, by their cause.
//!
//! * [`DecodeError`]: bytes that are not the protocol. The sender is broken; close the connection.
//! * [`Violation`]: a request that may not be sent, or not now. The caller is wrong; nothing was
//!   queued and the connection is as good as before.
//! * [`Failure`]: the server understood and said no.
//! * [`ProtocolError`]: why a [`Session`](crate::Session) had to give its connection up.

pub use crate::decode_error::DecodeError;
pub use crate::message::protocol_error::ProtocolError;
pub use crate::outcome::Failure;
pub use crate::violation::Violation;
