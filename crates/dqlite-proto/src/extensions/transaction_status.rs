//! How a client learns whether a failure has rolled its transaction back.
//!
//! Our nodes report the status in the seventh byte of a header, which other servers leave 0. They
//! do so in each FAILURE of a session. They also do so in the reply to OPEN, which announces the
//! feature without a capability bit. Only a [`SIZED_TEXT_CLIENT`](crate::SIZED_TEXT_CLIENT) gets
//! the byte, because other clients may require 0.
//!
//! A client asks other servers with [`PROBE`].

use crate::encoding::WORD;

/// The statement that tells whether a transaction is open. If one is, the statement fails without
/// effect; see [`proves_open`]. Otherwise it begins a transaction, which keeps later statements
/// from committing on their own, and which the client must roll back.
pub const PROBE: &str = "BEGIN";

const OFFSET: usize = 6;

/// The transaction of a session on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransactionStatus {
    /// There is no transaction.
    Idle = 1,
    /// A transaction is open.
    Open = 2,
    /// A failure has rolled the transaction back. The node refuses statements until the client
    /// sends ROLLBACK, COMMIT or BEGIN.
    Aborted = 3,
}

impl TransactionStatus {
    /// Reads the status from the header of a reply; `None` if the server reports none.
    pub const fn of_header(header: [u8; WORD]) -> Option<Self> {
        match header[OFFSET] {
            1 => Some(Self::Idle),
            2 => Some(Self::Open),
            3 => Some(Self::Aborted),
            _ => None,
        }
    }

    /// Writes the status into the header of an encoded reply.
    pub fn add_to(self, reply: &mut [u8]) {
        if let Some(byte) = reply.get_mut(OFFSET) {
            *byte = self as u8;
        }
    }
}

/// Returns true if this text of a failed [`PROBE`] proves that the transaction is open.
pub fn proves_open(message: &str) -> bool {
    message == "cannot start a transaction within a transaction"
}
