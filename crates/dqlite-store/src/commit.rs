//! The future outcome of the transactions of one entry.

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::error::Error;
use crate::sync::lock;

/// Each batch has its own, so that only its waiters wake.
#[derive(Clone, Default)]
pub(crate) struct Commit(Arc<(Mutex<Option<Outcome>>, Condvar)>);

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Committed,
    Unknown,
    Refused,
    /// The entry is committed, but the database that it copies was deleted before.
    NoSource,
}

impl Commit {
    /// The wait ends at the latest with the leadership.
    pub(crate) fn wait(&self) -> Result<(), Error> {
        let (outcome, ended) = &*self.0;
        let outcome = ended.wait_while(lock(outcome), |outcome| outcome.is_none());
        match outcome
            .unwrap_or_else(PoisonError::into_inner)
            .expect("it has ended")
        {
            Outcome::Committed => Ok(()),
            Outcome::Unknown => Err(Error::LeadershipLost),
            Outcome::Refused => Err(Error::NotLeader),
            Outcome::NoSource => Err(Error::NoDatabase),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        lock(&self.0.0).is_some()
    }

    pub(crate) fn end(&self, outcome: Outcome) {
        let earlier = lock(&self.0.0).replace(outcome);
        debug_assert!(earlier.is_none(), "a batch has one outcome");
        self.0.1.notify_all();
    }
}
