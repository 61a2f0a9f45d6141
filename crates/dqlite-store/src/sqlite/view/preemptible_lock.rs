//! The write lock as a concurrent transaction holds it before it has asked for it.
//!
//! The transaction reads a committed state and writes private pages, as without the lock. The lock
//! only keeps that state the newest one. So a transaction that loses the lock can simply go on.

use std::mem;
use std::time::Duration;

use super::View;
use crate::commit::write_lock::{PreemptibleGuard, WriteGuard};

/// What has become of a preemptible lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The transaction has needed the write lock, and still had it.
    Used,
    /// The transaction has ended without a need for the write lock.
    Unused,
    /// A waiting writer has taken the lock.
    Preempted,
}

pub(super) enum PreemptibleLock {
    Absent,
    Held(PreemptibleGuard),
    Ended(LockOutcome),
}

impl PreemptibleLock {
    /// Turns the lock into an ordinary one, if the view still has it.
    pub(super) fn make_firm(&mut self) -> Option<WriteGuard> {
        let firm = self.take_guard()?.into_firm();
        *self = Self::Ended(match firm {
            Some(_) => LockOutcome::Used,
            None => LockOutcome::Preempted,
        });
        firm
    }

    /// Call this when the transaction has ended.
    pub(super) fn release(&mut self) {
        let Some(guard) = self.take_guard() else {
            return;
        };
        *self = Self::Ended(if guard.is_preempted() {
            LockOutcome::Preempted
        } else {
            LockOutcome::Unused
        });
    }

    fn take_guard(&mut self) -> Option<PreemptibleGuard> {
        match mem::replace(self, Self::Absent) {
            Self::Held(guard) => Some(guard),
            other => {
                *self = other;
                None
            }
        }
    }
}

impl View {
    /// See [`Connection::lock_preemptibly`](crate::Connection::lock_preemptibly).
    pub(crate) fn lock_preemptibly(&mut self, timeout: Duration) -> bool {
        debug_assert!(!self.is_writing(), "the view would wait for itself");
        let Some(write_lock) = &self.write_lock else {
            return false;
        };
        let timeout = timeout.min(self.busy_timeout);
        let Some(guard) = write_lock.acquire_learned(timeout, &*self.interrupt) else {
            return false;
        };

        // The former holder's commit may still be on its way. The transaction must not miss that
        // commit, and must not see it early: a client that only reads would act on a lost write.
        if let Some(commit) = self.database.tip().commit
            && commit.wait().is_err()
        {
            return false;
        }

        self.preemptible = PreemptibleLock::Held(guard);
        true
    }

    /// Returns the outcome once, after the lock has ended.
    pub(crate) fn take_lock_outcome(&mut self) -> Option<LockOutcome> {
        let PreemptibleLock::Ended(outcome) = self.preemptible else {
            return None;
        };
        self.preemptible = PreemptibleLock::Absent;
        Some(outcome)
    }
}
