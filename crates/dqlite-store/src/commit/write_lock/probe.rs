//! What other threads can see of the locks of one connection: for the list of sessions, and for
//! the limits on a holder that keeps others waiting.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::{Queue, WriteLock};
use crate::commit::row_locks::{LockOwner, LockTable};
use crate::sync::lock;

/// Writers that have given up count as blocked for this time, because they will come again.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Tells other threads about the place of one connection in the queue.
pub struct LockProbe {
    write_lock: Arc<WriteLock>,
    thread: ThreadId,
    owner: LockOwner,
}

impl LockProbe {
    /// The probe of the connection that runs on this thread.
    pub(crate) fn new(write_lock: Arc<WriteLock>, owner: LockOwner) -> Self {
        Self {
            write_lock,
            thread: thread::current().id(),
            owner,
        }
    }

    /// The connection, as row locks name it.
    pub const fn owner(&self) -> LockOwner {
        self.owner
    }

    /// Returns true if the connection holds the write lock, or has locked rows.
    pub fn holds_any_lock(&self) -> bool {
        let holds_rows = self.rows().is_some_and(|it| it.is_holder(self.owner));
        holds_rows || self.position() == Some(0)
    }

    /// The connection that this one waits for, unless it waits for the write lock itself.
    pub fn waits_for(&self) -> Option<LockOwner> {
        Some(self.rows()?.obstacle_of(self.owner)?.owner)
    }

    /// 0 while the connection holds the lock, and more while it waits.
    pub fn position(&self) -> Option<usize> {
        // The holder of a former leadership's lock stays in its queue, and blocks nobody.
        if self.write_lock.is_closed() {
            return None;
        }

        let queue = lock(&self.write_lock.queue);
        queue
            .writers
            .iter()
            .position(|writer| writer.thread.id() == self.thread)
    }

    /// For how long this connection has held the lock, without its own wait for it.
    pub fn held_for(&self) -> Option<Duration> {
        let since = self.queue_while_holding()?.held_since?;
        Some(since.elapsed())
    }

    /// Returns true if this connection holds a lock, and a writer or a renewal wants it.
    pub fn is_in_the_way(&self) -> bool {
        if self.blocked_by_rows_for().is_some() {
            return true;
        }
        let Some(queue) = self.queue_while_holding() else {
            return false;
        };
        let may_return = |waits: &Range<Instant>| waits.end.elapsed() < RETRY_TIME;
        queue.writers.len() > 1 || queue.waits.as_ref().is_some_and(may_return)
    }

    /// Returns true if this connection waits for the lock, and runs no renewal.
    pub fn is_blocked(&self) -> bool {
        let queue = lock(&self.write_lock.queue);
        let mut waiters = queue.writers.iter().skip(1);
        !self.write_lock.is_closed()
            && waiters.any(|it| it.thread.id() == self.thread && !it.is_renewal)
    }

    /// For how long writers have waited for this connection, if it holds a lock. Renewals do not
    /// count.
    pub fn blocked_for(&self) -> Option<Duration> {
        self.blocked_by_write_lock_for()
            .max(self.blocked_by_rows_for())
    }

    fn blocked_by_rows_for(&self) -> Option<Duration> {
        let waits = self.rows()?.blocked(self.owner)?;
        (waits.end.elapsed() < RETRY_TIME).then(|| waits.end - waits.start)
    }

    fn blocked_by_write_lock_for(&self) -> Option<Duration> {
        let queue = self.queue_while_holding()?;
        let waits = queue.reported_waits.as_ref()?;
        if !queue.has_only_renewals_waiting() {
            return Some(waits.start.elapsed());
        }

        // All writers have given up.
        let may_return = waits.end.elapsed() < RETRY_TIME;
        may_return.then(|| waits.end - waits.start)
    }

    fn rows(&self) -> Option<MutexGuard<'_, LockTable>> {
        (!self.write_lock.is_closed()).then(|| lock(&self.write_lock.rows))
    }

    fn queue_while_holding(&self) -> Option<MutexGuard<'_, Queue>> {
        let queue = lock(&self.write_lock.queue);
        let is_first = queue.writers.front()?.thread.id() == self.thread;
        (is_first && !self.write_lock.is_closed()).then_some(queue)
    }
}

impl fmt::Debug for LockProbe {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("LockProbe")
            .field(&self.thread)
            .finish()
    }
}
