//! The write lock as a yielding transaction holds it before its first write.
//!
//! For SQLite, the transaction is a deferred one. The lock only keeps its state the tip, so that
//! its first write needs no upgrade. A waiter can thus take the lock away at any time, also during
//! a query. [`yielding`](crate::commit::yielding) says when.
//!
//! # Invariants
//!
//! 1. The transaction reads one state, before and after it has yielded.
//! 2. It writes only on the tip. If it has yielded and the tip has moved, the write needs an
//!    [`upgrade`](crate::connection::upgrade), which proves that its reads have not changed.
//! 3. It takes the tip only while it holds the lock, and else the committed state.
//! 4. Its state may have commits that are in flight. It does not end before they are committed, and
//!    each of its statements fails once they are lost.

use std::time::Instant;

use super::{Refusal, View};
use crate::commit::outcome::Commit;
use crate::commit::versions::Version;
use crate::store::Access;

impl View {
    /// See [`Connection::lock_yielding`](crate::Connection::lock_yielding).
    pub(crate) fn lock_yielding(&mut self) -> Result<(), Refusal> {
        debug_assert!(!self.is_writing(), "the view would wait for itself");
        let write_lock = match &self.write_lock {
            Some(write_lock) if self.access == Access::ReadWrite => write_lock,
            _ => return Ok(()),
        };

        let acquired = write_lock.acquire_yielding(&self.waiter(Instant::now(), &|| None));
        let guard = self.note_obstacle(acquired);
        let must_defer = self.defer_to_drain();
        self.yielding = guard.filter(|_| !must_defer);
        self.check_wait(self.yielding.is_some())
    }

    /// Returns true from [`Self::lock_yielding`] until the first write or the end of the
    /// transaction, also after the lock was taken away.
    pub(super) const fn is_yielding(&self) -> bool {
        self.yielding.is_some()
    }

    pub(crate) fn yield_lock(&self) {
        if let Some(guard) = &self.yielding {
            guard.preempt();
        }
    }

    /// The tip, if the view holds a yielding lock.
    pub(super) fn tip_under_yielding_lock(&self) -> Option<Version> {
        let guard = self.yielding.as_ref()?;

        // The check comes second. Otherwise the lock could pass on in between, and the view would
        // read the tip of a restore that may still fail without an end of the leadership.
        let tip = self.database.tip();
        (!guard.is_preempted()).then_some(tip)
    }

    /// The commit that a statement of a yielding or parking transaction reports at its end.
    ///
    /// The statement waits for no commit in flight. Each transaction would else wait for that of
    /// its predecessor, and no two could share an entry.
    pub(super) fn ended_seen_commit(&self) -> Option<Commit> {
        self.seen.clone().filter(Commit::has_ended)
    }
}
