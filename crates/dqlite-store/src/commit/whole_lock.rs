//! The two ways to get the write lock beside transactions with [row locks](super::row_locks).
//!
//! Such a transaction needs the write lock for each write, and for its commit. So nobody may simply
//! keep the write lock between requests. Its owner might need a locked row next, whose holder could
//! then never end.
//!
//! * The *whole lock* is the write lock at a time when no other holder of rows can go on. Its owner
//!   may keep it. This is the default, so a caller that knows nothing of rows is safe.
//! * A *turn* is the write lock for one request. Its owner must compare its changes with the locks
//!   of the holders.
//!
//! Only a statement with the write lock makes its owner a holder. So the whole lock stays whole.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::row_locks::{Goal, LockOwner, LockTable, Obstacle, Wait};
use super::write_lock::{Drain, Kind, WriteGuard, WriteLock, YieldingGuard};
use super::yielding::{Holder, WaitForReaders, yield_time};
use crate::host::{Interrupt, TimedWait};
use crate::sync::lock;

/// A waiter looks for an interrupt this often.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

/// A statement that may wait.
pub(crate) struct Waiter<'a> {
    pub(crate) owner: LockOwner,
    /// One timeout bounds all waits of the statement together.
    pub(crate) wait: TimedWait,
    pub(crate) interrupt: &'a dyn Interrupt,
    pub(crate) drain: Drain<'a>,
}

/// What a request does with its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// It writes or locks rows, and keeps their locks.
    Write,
    /// It ends its transaction, or is one of its own.
    Commit,
}

/// The end of a wait by its timeout, an interrupt, or the end of the leadership. Without an
/// obstacle, the statement has waited for the write lock itself.
pub(crate) struct GaveUp(pub(crate) Option<Obstacle>);

impl Waiter<'_> {
    fn time_left(&self) -> Duration {
        self.wait.timeout.saturating_sub(self.wait.start.elapsed())
    }

    /// The wait behind a yielding transaction that itself waits for holders of rows. All of the
    /// statement's wait counts, and `statement_timeout` may end it earlier.
    fn limited_wait(&self) -> WaitForReaders {
        let limit = self.interrupt.time_limit().unwrap_or(Duration::MAX);
        WaitForReaders {
            since: self.wait.start,
            earlier: Duration::ZERO,
            timeout: self.wait.timeout.min(limit),
        }
    }
}

impl WriteLock {
    /// Waits for the whole lock.
    pub(crate) fn acquire(self: &Arc<Self>, waiter: &Waiter<'_>) -> Result<WriteGuard, GaveUp> {
        self.acquire_for(Goal::WholeLock, Kind::Firm, waiter)
    }

    /// Like [`Self::acquire`], but the guard yields to waiters until it is made firm. It also
    /// yields while it waits for holders, and is then preempted from its start.
    pub(crate) fn acquire_yielding(
        self: &Arc<Self>,
        waiter: &Waiter<'_>,
    ) -> Result<YieldingGuard, GaveUp> {
        let guard = self.acquire_for(Goal::YieldingLock, Kind::Yielding, waiter)?;
        Ok(YieldingGuard::new(guard))
    }

    /// Waits for the write lock, which the caller must pass on before its request ends.
    pub(crate) fn acquire_turn(
        self: &Arc<Self>,
        turn: Turn,
        waiter: &Waiter<'_>,
    ) -> Result<WriteGuard, GaveUp> {
        match turn {
            Turn::Write => self.acquire_for(Goal::FirstLock, Kind::Statement, waiter),
            Turn::Commit => self.queue_waiter(Kind::Firm, waiter),
        }
    }

    /// Returns true if the owner, who has the write lock, has the whole lock by that.
    pub(crate) fn is_whole_for(&self, owner: LockOwner, since: Instant) -> bool {
        let rows = lock(&self.rows);
        rows.obstacle(owner, Goal::WholeLock, since).is_none()
    }

    /// Waits until the owner has the row for which it has queued.
    pub(crate) fn wait_for_row(&self, waiter: &Waiter<'_>) -> Result<(), GaveUp> {
        let waited = self.wait_for_goal(waiter);
        self.change_rows(|rows| {
            rows.end_wait(waiter.owner);
            // The row may have come just after the timeout.
            if waited.is_err() {
                rows.replace_provisional(waiter.owner, &[]);
            }
        });
        waited
    }

    fn acquire_for(
        self: &Arc<Self>,
        goal: Goal,
        kind: Kind,
        waiter: &Waiter<'_>,
    ) -> Result<WriteGuard, GaveUp> {
        let guard = self.queue_waiter(kind, waiter)?;

        // The wait is registered before the lock passes on. So the next writer sees it.
        let (owner, since) = (waiter.owner, waiter.wait.start);
        if lock(&self.rows).obstacle(owner, goal, since).is_none() {
            return Ok(guard);
        }
        let wait = Wait {
            owner,
            goal,
            since,
            thread: thread::current(),
            slow_holders: None,
        };
        self.change_rows(|rows| rows.begin_wait(wait));
        drop(guard);

        let acquired = self.acquire_after_wait(kind, waiter);
        self.change_rows(|rows| rows.end_wait(owner));
        acquired
    }

    fn acquire_after_wait(
        self: &Arc<Self>,
        kind: Kind,
        waiter: &Waiter<'_>,
    ) -> Result<WriteGuard, GaveUp> {
        loop {
            self.wait_for_goal(waiter)?;

            // Only a wait that has yielded is ended by another thread.
            if lock(&self.rows).wait_of(waiter.owner).is_none() {
                return Ok(self.preempted_guard());
            }

            // An older transaction may lock its first rows while this one stands in the queue.
            let guard = self.queue_waiter(kind, waiter)?;
            let rows = lock(&self.rows);
            if rows.wait_of(waiter.owner).is_some() && rows.obstacle_of(waiter.owner).is_none() {
                return Ok(guard);
            }
            drop(rows);
        }
    }

    fn queue_waiter(self: &Arc<Self>, kind: Kind, it: &Waiter<'_>) -> Result<WriteGuard, GaveUp> {
        let guard = self.queue_as(kind, it.time_left(), it.interrupt, it.drain);
        guard.ok_or(GaveUp(None))
    }

    /// Parks the thread while the owner's wait has an obstacle.
    fn wait_for_goal(&self, waiter: &Waiter<'_>) -> Result<(), GaveUp> {
        let start = Instant::now();
        let waited = loop {
            let mut rows = lock(&self.rows);
            let Some(obstacle) = rows.obstacle_of(waiter.owner) else {
                break Ok(());
            };
            rows.note_wait(waiter.owner, Instant::now());
            let yields_after = yielding_wait(&rows, obstacle.owner, start);
            drop(rows);

            // The host is asked without a lock.
            let until_yield = yields_after.map_or(Duration::MAX, |holder| {
                let time = yield_time(holder, waiter.limited_wait(), (waiter.drain)());
                time.saturating_duration_since(Instant::now())
            });
            if until_yield.is_zero() {
                self.end_yielding_wait(obstacle.owner);
                continue;
            }

            let left = waiter.time_left();
            if left.is_zero() || self.is_closed() || waiter.interrupt.is_requested() {
                break Err(GaveUp(Some(obstacle)));
            }
            thread::park_timeout(left.min(until_yield).min(INTERRUPT_INTERVAL));
        };

        waiter.interrupt.waited_for_lock(start.elapsed());
        waited
    }

    fn end_yielding_wait(&self, owner: LockOwner) {
        self.change_rows(|rows| {
            // The owner may have begun another wait meanwhile.
            let goal = rows.wait_of(owner).map(|it| it.goal);
            if goal == Some(Goal::YieldingLock)
                && let Some(wait) = rows.end_wait(owner)
            {
                wait.thread.unpark();
            }
        });
    }
}

/// Describes `owner` as the holder of a yielding lock, if it waits for such a lock. It then keeps
/// new transactions waiting just as if it had the lock.
fn yielding_wait(rows: &LockTable, owner: LockOwner, first_wait: Instant) -> Option<Holder> {
    let wait = rows.wait_of(owner)?;
    (wait.goal == Goal::YieldingLock).then_some(Holder {
        held_since: wait.since,
        first_wait,
    })
}
