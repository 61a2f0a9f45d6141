//! The error for bytes that are not the protocol.

/// Bytes that do not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}, at byte {at} of the message body")]
pub struct DecodeError {
    /// A description of the problem.
    pub what: &'static str,
    /// The offset in the body (or region) that was being decoded.
    pub at: usize,
}
