//! Why a connection could not be opened, or why a statement did not take effect.

use std::io;

/// A failure that SQLite's own result code does not tell.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing of the transaction was proposed.
    #[error("this node is not the leader; nothing was changed")]
    NotLeader,
    /// The transaction was in a proposed entry, or has seen one. Its outcome is unknown.
    #[error("leadership ended during the commit; its outcome is unknown")]
    LeadershipLost,
    /// Explains `SQLITE_FULL`: see [`MAX_TRANSACTION_BYTES`](crate::MAX_TRANSACTION_BYTES).
    #[error("the transaction is too large to replicate and was rolled back; split it")]
    TransactionTooLarge,
    /// Explains `SQLITE_FULL`: see [`Host::has_room`](crate::Host::has_room).
    #[error("the node lacks the memory for the transaction, which was rolled back; split it")]
    LacksMemory,
    /// Explains `SQLITE_FULL`: see [`Host::may_grow`](crate::Host::may_grow).
    #[error("databases may not grow now, and the transaction was rolled back; delete data")]
    GrowthForbidden,
    /// Explains `SQLITE_FULL`: see [`Host::claim_disk_space`](crate::Host::claim_disk_space).
    #[error("a disk lacks the space for the transaction, which was rolled back")]
    LacksDiskSpace {
        /// True if the disk is that of this node, and not that of a follower.
        is_own: bool,
        /// True if the transaction makes its database larger.
        grows: bool,
        /// The largest such transaction that would fit.
        room_bytes: u64,
    },
    /// The disks cannot take the draft of a large transaction.
    #[error("a disk lacks the space for the large transaction, which was rolled back")]
    LacksRoomForDraft {
        /// True if the disk is that of this node, and not that of a follower.
        is_own: bool,
        /// The size of the pages that the transaction has written so far.
        needed_bytes: u64,
        /// The largest draft that would fit.
        room_bytes: u64,
    },
    /// A temporary file of the transaction has failed: its spill, or its journal.
    #[error("a temporary file of the transaction has failed, and it was rolled back: {0}")]
    Spill(io::Error),
    /// The reason of [`Host::check_members`](crate::Host::check_members).
    #[error("a large transaction needs all members, and {0}")]
    Members(String),
    /// The transaction has reached a limit that only the members keep it from leaving.
    #[error("{limit}; a larger transaction needs all members, and {members}")]
    CannotSpill {
        /// [`Self::TransactionTooLarge`] or [`Self::LacksMemory`].
        limit: Box<Self>,
        /// As in [`Self::Members`].
        members: String,
    },
    /// A large commit was cancelled before it had any effect.
    #[error("the commit was interrupted, and the transaction was rolled back")]
    Interrupted,
    /// The database was deleted after the connection was opened.
    #[error("the database was dropped")]
    Dropped,
    /// A snapshot has replaced the database, so the connection has forgotten its schema. The
    /// statement has read nothing, and can run again.
    #[error("a snapshot has replaced the database; run the statement again")]
    SchemaForgotten,
    /// The original of a copy, or the database to delete, does not exist.
    #[error("the database does not exist")]
    NoDatabase,
    /// The database has a schema, and may not be replaced.
    #[error("the database is not empty")]
    NotEmpty,
    /// The write lock for a change of a whole database was not free in time.
    #[error("database is locked")]
    Busy,
    /// The file for a restore cannot be used.
    #[error("{0}")]
    BadFile(&'static str),
    /// A page cannot be read. The reason names the database and the page.
    #[error(transparent)]
    Damaged(io::Error),
    /// The transaction has read a state that is no longer the newest, and cannot write.
    #[error("database is locked")]
    BusySnapshot,
    /// SQLite has failed.
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
}

/// Adds the name of a database to the reason why one of its pages cannot be read.
pub fn in_database(name: &[u8], reason: &io::Error) -> io::Error {
    let name = String::from_utf8_lossy(name);
    io::Error::new(reason.kind(), format!("the database {name:?}: {reason}"))
}
