//! The error that ends a connection.

use super::{RequestKind, ResponseKind};
use crate::decode_error::DecodeError;

/// The reason why a connection cannot be used any more. Close it without reading the rest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolError {
    /// The body of a message is malformed.
    #[error("malformed {kind} message: {error}")]
    Malformed {
        /// The type of the message.
        kind: ResponseKind,
        /// The problem in it.
        error: DecodeError,
    },
    /// A message without a body, larger than its limit, or of an unknown type.
    #[error(transparent)]
    Frame(#[from] crate::framing::FrameError),
    /// The reply does not fit the oldest outstanding request.
    #[error("{reply} is not a valid reply to {request}")]
    Unexpected {
        /// The oldest outstanding request.
        request: RequestKind,
        /// The reply that arrived.
        reply: ResponseKind,
    },
    /// A reply arrived without a request.
    #[error("{0} came although nothing was asked")]
    Unsolicited(ResponseKind),
    /// The column names fill a page of the server, which now sends empty messages without end. Stop
    /// reading, and keep the socket open until the process ends.
    #[error("column names too long for the server; use shorter aliases")]
    EmptyPart,
    /// The reply to an abandoned request is larger than the limit for such replies.
    #[error("gave up draining an abandoned result after {0} bytes")]
    DrainLimit(u64),
    /// The connection had been closed before.
    #[error("the connection is lost")]
    Lost,
}
