//! What a statement waits for after SQLite has ended it.

use crate::commit::outcome::Commit;
use crate::commit::write_lock::WriteGuard;
use crate::error::Error;
use crate::whole::large_commit::LargeCommit;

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
    /// The statement has spilled, and must still replicate its pages. It has the write lock.
    Large(Box<LargeCommit>),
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

    /// Returns true if [`Connection::wait`](crate::Connection::wait) returns at once. For a caller
    /// that also runs raft: a large commit publishes its next entries in this call.
    pub fn poll(&mut self) -> bool {
        match &mut self.0 {
            Awaited::Large(commit) => commit.advance(),
            Awaited::Published { commit, .. } => commit.has_ended(),
            Awaited::Seen { commit, .. } => commit.as_ref().is_none_or(Commit::has_ended),
        }
    }
}
