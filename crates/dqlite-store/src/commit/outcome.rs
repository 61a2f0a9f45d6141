//! The future outcome of the transactions of one entry.

use std::sync::{Arc, OnceLock};

use crate::error::Error;
use crate::invariant::invariant;

/// The outcome of one commit group, once it is known. Each group has its own, so that only its
/// waiters wake.
#[derive(Clone, Default)]
pub(crate) struct Commit(Arc<OnceLock<Outcome>>);

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Committed,
    /// The entry was proposed when the leadership ended. Another leader may commit it.
    Unknown,
    /// The group was never proposed, so it has no effect.
    Refused,
    /// The entry is committed, but the database that it copies was deleted before.
    NoSource,
}

impl Commit {
    /// The wait ends at the latest with the leadership.
    pub(crate) fn wait(&self) -> Result<(), Error> {
        match self.0.wait() {
            Outcome::Committed => Ok(()),
            Outcome::Unknown => Err(Error::LeadershipLost),
            Outcome::Refused => Err(Error::NotLeader),
            Outcome::NoSource => Err(Error::NoDatabase),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.get().is_some()
    }

    /// Sets the outcome, and wakes all waiters.
    pub(crate) fn end(&self, outcome: Outcome) {
        let is_first = self.0.set(outcome).is_ok();
        invariant(is_first, "a group has one outcome");
    }
}
