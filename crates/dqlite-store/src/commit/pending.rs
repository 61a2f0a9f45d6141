//! What a statement waits for after SQLite has ended it.

use super::outcome::Commit;
use super::write_lock::WriteGuard;
use crate::error::Error;

/// A statement that has ended, and whose result may depend on raft.
#[must_use]
pub struct PendingCommit(pub(crate) Awaited);

pub(crate) enum Awaited {
    /// The statement waits for its own changes.
    Published {
        commit: Commit,
        /// The write lock, if it is kept until they are committed.
        _guard: Option<WriteGuard>,
    },
    /// The uncommitted state that the statement has seen, and the statement's failure.
    Seen(Option<Commit>, Option<Error>),
}

impl PendingCommit {
    /// Returns true if [`Connection::wait`](crate::Connection::wait) returns at once.
    pub fn is_decided(&self) -> bool {
        match &self.0 {
            Awaited::Published { commit, .. } | Awaited::Seen(Some(commit), _) => {
                commit.has_ended()
            }
            Awaited::Seen(None, _) => true,
        }
    }
}
