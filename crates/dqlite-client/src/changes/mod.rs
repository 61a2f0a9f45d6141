//! The change feed: the inserted, updated and deleted rows of tracked tables.
//!
//! The leader stores them in the transaction that makes them. A reader gets whole transactions in
//! the order of their commits, and keeps its place with a [`Cursor`].
//!
//! ```no_run
//! # use dqlite_client::{Result, blocking::Connection};
//! # fn example(connection: &mut Connection) -> Result<()> {
//! connection.track_changes("orders")?;
//! let mut feed = connection.changes(None)?;
//! loop {
//!     for change in feed.recv()?.changes {
//!         println!("{} {:?} {:?}", change.operation, change.old, change.new);
//!     }
//! }
//! # }
//! ```

pub(crate) mod format;
pub(crate) mod page;
pub(crate) mod sql;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

use crate::error::{Error, ErrorKind};
use crate::types::row::Row;

/// What one transaction has changed in the tracked tables.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ChangeSet {
    /// The place after this transaction.
    pub cursor: Cursor,
    /// The time of its last change, by the leader's clock.
    pub time: SystemTime,
    /// The changes of rows, in order.
    pub changes: Vec<Change>,
    /// The feed's tables that it has altered, dropped, created, tracked or untracked. Their rows
    /// may have changed in ways that the feed does not show.
    ///
    /// For a feed that accepts it, this also names the tables of a statement with too many rows.
    pub altered: Vec<String>,
    /// The tables of such statements.
    unrecorded: Vec<String>,
}

/// The change of one row.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Change {
    /// The name of the table.
    pub table: Arc<str>,
    /// What has happened.
    pub operation: Operation,
    /// The row before; `None` for an insert.
    pub old: Option<Row>,
    /// The row after; `None` for a delete.
    pub new: Option<Row>,
}

/// The kinds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Operation {
    /// A row was inserted.
    Insert = b'i',
    /// A row was updated.
    Update = b'u',
    /// A row was deleted, or replaced because of a conflict.
    Delete = b'd',
}

/// A place in the feed of one database. Store it as text, and parse that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    /// The id of a row in the log.
    id: i64,
    /// The random tag of that row. Another history has another one.
    tag: i64,
}

impl Operation {
    /// `insert`, `update` or `delete`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Insert => "insert",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Cursor {
    /// The cursor of a row of the log.
    #[doc(hidden)]
    pub const fn new(id: i64, tag: i64) -> Self {
        Self { id, tag }
    }

    /// The parameter of [`sql::PAGE`].
    #[doc(hidden)]
    pub const fn id(self) -> i64 {
        self.id
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.id, self.tag)
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok().map(u64::cast_signed);
        let parts = text.split_once('-');
        let cursor = parts.and_then(|(id, tag)| Some(Self::new(number(id)?, number(tag)?)));
        cursor.filter(|it| it.to_string() == text).ok_or_else(|| {
            let text = format!("{text:?} is not a cursor of the change feed");
            Error::new(ErrorKind::ChangeCursor, text)
        })
    }
}
