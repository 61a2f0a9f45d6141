//! How a client learns the state of its transaction.
//!
//! Our nodes report the status in the seventh byte of a header, and the write lock in the eighth.
//! Other servers leave both 0. A node does so in the last message of each reply to a statement. It
//! also does so in the reply to OPEN, which announces the feature without a capability bit. Only a
//! [`SIZED_TEXT_CLIENT`](crate::SIZED_TEXT_CLIENT) gets the bytes, because other clients may
//! require 0.
//!
//! A client asks upstream servers with [`PROBE`].

use crate::encoding::WORD;
use crate::framing::Header;

/// The statement that tells whether a transaction is open. If one is, the statement fails without
/// effect; see [`proves_open`]. Otherwise it begins a transaction, which keeps later statements
/// from committing on their own, and which the client must roll back.
pub const PROBE: &str = "BEGIN";

const OFFSET: usize = 6;
const LOCK_OFFSET: usize = 7;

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

/// What a transaction has of the write lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WriteLock {
    /// The next write takes the lock.
    #[default]
    AtFirstWrite = 1,
    /// The transaction is concurrent, and has not written. Its writes need no lock.
    NotNeeded = 2,
    /// The transaction is concurrent, and has written. Its commit takes the lock.
    AtCommit = 3,
    /// The transaction holds the lock.
    Held = 4,
    /// The transaction locks rows. It takes the lock for each write, and for its commit.
    ForEachWrite = 5,
}

/// What a node reports at the end of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionReport {
    /// The status after the request.
    pub status: TransactionStatus,
    /// The write lock after the request.
    pub lock: WriteLock,
}

impl TransactionReport {
    /// The report of a session without a transaction.
    pub const IDLE: Self = Self {
        status: TransactionStatus::Idle,
        lock: WriteLock::AtFirstWrite,
    };

    /// Writes the report into the header of the last of these whole messages.
    pub fn add_to(self, mut messages: &mut [u8]) {
        while let Some(&header) = messages.first_chunk::<WORD>() {
            let body = usize::try_from(Header::decode(header).body_bytes()).unwrap_or(usize::MAX);
            let size = body.saturating_add(WORD);
            if size >= messages.len() {
                break;
            }
            messages = messages.split_at_mut(size).1;
        }

        self.status.add_to(messages);
        if let Some(byte) = messages.get_mut(LOCK_OFFSET) {
            *byte = self.lock as u8;
        }
    }
}

impl WriteLock {
    /// Reads the lock from the header of a reply; `None` if the server reports none.
    pub const fn of_header(header: [u8; WORD]) -> Option<Self> {
        match header[LOCK_OFFSET] {
            1 => Some(Self::AtFirstWrite),
            2 => Some(Self::NotNeeded),
            3 => Some(Self::AtCommit),
            4 => Some(Self::Held),
            5 => Some(Self::ForEachWrite),
            _ => None,
        }
    }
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
