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
        guard: Option<WriteGuard>,
    },
    /// The statement has published nothing.
    Seen {
        /// The uncommitted state that the statement has seen, if it must wait for that now.
        commit: Option<Commit>,
        failure: Option<Error>,
    },
}

impl PendingCommit {
    /// A statement that has failed, and has nothing to wait for.
    pub(crate) const fn failed(error: Error) -> Self {
        Self(Awaited::Seen {
            commit: None,
            failure: Some(error),
        })
    }

    /// Returns true if [`Connection::wait`](crate::Connection::wait) returns at once.
    pub fn is_decided(&self) -> bool {
        match &self.0 {
            Awaited::Published { commit, .. } => commit.has_ended(),
            Awaited::Seen { commit, .. } => commit.as_ref().is_none_or(Commit::has_ended),
        }
    }
}
