//! The write lock of a database during one leadership: a fair queue with a timeout.
//!
//! A writer holds the lock while its [`WriteGuard`] is the first in the queue. Only the holder sees
//! the tip and moves it. [`view`](crate::sqlite::view) decides when a guard is dropped. All
//! writers enter the queue through [`whole_lock`](super::whole_lock).
//!
//! A [`YieldingGuard`] is a place in the same queue that only keeps others from committing. Its
//! owner has changed nothing in the tip. So a waiting writer can *preempt* it: take the place away,
//! also while the owner's client is silent. [`yielding`](super::yielding) says when.
//!
//! The end of a leadership closes the lock, and takes it from nobody. A session that is stuck in a
//! statement thus keeps a lock that means nothing, and the next leadership begins with a new one.

mod probe;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

pub use self::probe::LockProbe;
use super::row_locks::LockTable;
use super::yielding::{Holder, WaitForReaders, yield_time};
use crate::concurrent::rowids::Rowids;
use crate::host::{Interrupt, TimedWait};
use crate::invariant::invariant;
use crate::sync::lock;

/// Each waiter wakes to look for an interrupt. In a long queue it does so less often, or the
/// waiters would take the CPU from the holder.
const INTERRUPT_INTERVAL_PER_WAITER: Duration = Duration::from_millis(3);
const MIN_INTERRUPT_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERRUPT_INTERVAL: Duration = Duration::from_millis(150);

/// Returns the running drain, if the waiter must commit before its end.
pub(crate) type Drain<'a> = &'a dyn Fn() -> Option<TimedWait>;

#[derive(Default)]
pub(crate) struct WriteLock {
    queue: Mutex<Queue>,
    is_closed: AtomicBool,
    /// The reservations end with the leadership, as the transactions that have them do.
    pub(crate) rowids: Mutex<Rowids>,
    /// So do the row locks. Change them by [`Self::change_rows`].
    pub(crate) rows: Mutex<LockTable>,
    /// True if that table has a holder. Each statement of an immediate transaction asks.
    has_row_holders: AtomicBool,
    /// True once a transaction has begun that may lock rows.
    pub(crate) has_had_row_locks: AtomicBool,
}

#[derive(Default)]
struct Queue {
    /// The first one holds the lock. So nobody can overtake a waiter that is about to wake.
    writers: VecDeque<Writer>,
    last_number: u64,
    /// When the present holder has got the lock.
    held_since: Option<Instant>,
    /// From the first to the last time at which a writer has waited for the present holder.
    waits: Option<Range<Instant>>,
    /// The same without the [renewals](Interrupt::is_renewal).
    reported_waits: Option<Range<Instant>>,
}

struct Writer {
    /// The number of its guard.
    number: u64,
    thread: Thread,
    kind: Kind,
    is_renewal: bool,
    queued_at: Instant,
    /// How long it has waited for earlier holders that have left the lock without a write.
    behind_readers: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Firm,
    /// A firm guard for a statement that will not commit.
    Statement,
    Yielding,
}

/// A place in the queue. Dropping the first one hands the lock to the next.
pub(crate) struct WriteGuard {
    write_lock: Arc<WriteLock>,
    number: u64,
    kind: Kind,
}

/// The first place in the queue, until a writer takes it away.
pub(crate) struct YieldingGuard(WriteGuard);

impl WriteLock {
    /// Returns true if a transaction keeps row locks.
    pub(crate) fn has_row_holders(&self) -> bool {
        self.has_row_holders.load(Ordering::Acquire)
    }

    /// Changes the row locks, and wakes the threads whose waits have ended by that.
    pub(crate) fn change_rows<T>(&self, change: impl FnOnce(&mut LockTable) -> T) -> T {
        let mut rows = lock(&self.rows);
        let result = change(&mut rows);
        let has_holders = rows.holders().next().is_some();
        self.has_row_holders.store(has_holders, Ordering::Release);

        let ready = rows.take_ready();
        drop(rows);
        for thread in ready {
            thread.unpark();
        }
        result
    }

    /// A guard that has yielded before it had a place in the queue.
    pub(super) fn preempted_guard(self: &Arc<Self>) -> WriteGuard {
        let mut queue = lock(&self.queue);
        queue.last_number += 1;
        WriteGuard {
            write_lock: Arc::clone(self),
            number: queue.last_number,
            kind: Kind::Yielding,
        }
    }

    /// Waits for the first place. Returns `None` after the timeout, an interrupt, or
    /// [`Self::close`].
    pub(super) fn queue_as(
        self: &Arc<Self>,
        kind: Kind,
        timeout: Duration,
        interrupt: &dyn Interrupt,
        drain: Drain<'_>,
    ) -> Option<WriteGuard> {
        // A writer that finds the lock free reports no wait.
        let guard = self.enqueue(kind, interrupt.is_renewal());
        if !self.is_closed() && guard.is_first() {
            return Some(guard);
        }

        let start = Instant::now();
        let acquired = self.wait(guard, start, timeout, interrupt, drain);
        interrupt.waited_for_lock(start.elapsed());
        acquired
    }

    /// Parks the thread until the guard is the first. A guard that gives up leaves the queue here.
    fn wait(
        &self,
        guard: WriteGuard,
        start: Instant,
        timeout: Duration,
        interrupt: &dyn Interrupt,
        drain: Drain<'_>,
    ) -> Option<WriteGuard> {
        let time_limit = timeout.min(interrupt.time_limit().unwrap_or(Duration::MAX));

        while !self.is_closed() {
            // A yielding guard can be preempted before its thread has woken.
            if guard.is_first() || guard.kind == Kind::Yielding && !self.has_place(&guard) {
                return Some(guard);
            }

            // A waiter without time would only give the lock to the one ahead of it.
            let left = timeout.saturating_sub(start.elapsed());
            let can_gain = !left.is_zero() || lock(&self.queue).position(guard.number) == Some(1);
            let mut until_yield = Duration::MAX;
            if can_gain {
                until_yield = self.take_yielding_lock(guard.number, time_limit, drain());
                if until_yield.is_zero() {
                    continue;
                }
            }

            if left.is_zero() || interrupt.is_requested() {
                break;
            }

            // If the holder has passed the lock on since the check above, the thread has its token
            // already, and does not park.
            let interval = INTERRUPT_INTERVAL_PER_WAITER
                .saturating_mul(self.waiters())
                .clamp(MIN_INTERRUPT_INTERVAL, MAX_INTERRUPT_INTERVAL);
            thread::park_timeout(left.min(interval).min(until_yield));
        }
        None
    }

    /// Takes the lock from a yielding holder whose time is over. Returns how long the holder may
    /// still keep the lock from the waiter with this number, or zero if the waiter must look again.
    fn take_yielding_lock(
        &self,
        number: u64,
        timeout: Duration,
        drain: Option<TimedWait>,
    ) -> Duration {
        let queue = lock(&self.queue);
        let Some(holder) = queue.yielding_holder() else {
            return Duration::MAX;
        };

        // Since the caller has looked, its guard may have become the holder, and even have yielded.
        let Some(position @ 1..) = queue.position(number) else {
            return Duration::ZERO;
        };
        let writer = &queue.writers[position];
        let waiter = WaitForReaders {
            since: writer.queued_at.max(holder.held_since),
            earlier: writer.behind_readers,
            timeout,
        };

        let left = yield_time(holder, waiter, drain).saturating_duration_since(Instant::now());
        if left.is_zero() {
            self.remove(queue, 0);
        }
        left
    }

    /// Takes a guard out of the queue. If it was the first, the lock passes on.
    fn remove(&self, mut queue: MutexGuard<'_, Queue>, position: usize) {
        let removed = queue.writers.remove(position);

        // A waiter has given up, and the holder stays the same.
        if position > 0 {
            queue.note_wait(removed.is_some_and(|it| it.is_renewal));
            return;
        }

        // This is done under the lock of the queue. Otherwise the next writer could begin at once,
        // and its first inserts would be forgotten, too.
        lock(&self.rowids).end_write();

        if removed.is_some_and(|it| it.kind == Kind::Yielding) {
            queue.count_wait_for_reader();
        }

        // The remaining waiters wait for a new holder from now on.
        queue.held_since = queue.writers.front().map(|_| Instant::now());
        (queue.waits, queue.reported_waits) = (None, None);
        if queue.writers.len() > 1 {
            let are_renewals = queue.has_only_renewals_waiting();
            queue.note_wait(are_renewals);
        }

        // The next writer wakes after the unlock, because its first step is to lock the queue.
        let next = queue.writers.front().map(|writer| writer.thread.clone());
        drop(queue);
        if let Some(thread) = next {
            thread.unpark();
        }
    }

    /// Ends the lock for good. The next leadership has a new one, which no old session can hold.
    pub(crate) fn close(&self) {
        // The flag comes first. Otherwise a waiter could wake, find the lock open, and park again.
        self.is_closed.store(true, Ordering::Release);

        for waiter in lock(&self.queue).writers.iter().skip(1) {
            waiter.thread.unpark();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// The number of waiters that could join the entry of the holder.
    pub(crate) fn next_writers(&self) -> u32 {
        let queue = lock(&self.queue);
        let will_commit = |it: &&Writer| matches!(it.kind, Kind::Firm | Kind::Yielding);
        let waiters = queue.writers.iter().skip(1).filter(will_commit).count();
        waiters.try_into().unwrap_or(u32::MAX)
    }

    /// The number of writers behind the one that holds the lock.
    fn waiters(&self) -> u32 {
        let waiters = lock(&self.queue).writers.len().saturating_sub(1);
        waiters.try_into().unwrap_or(u32::MAX)
    }

    fn has_place(&self, guard: &WriteGuard) -> bool {
        lock(&self.queue).position(guard.number).is_some()
    }

    fn enqueue(self: &Arc<Self>, kind: Kind, is_renewal: bool) -> WriteGuard {
        let mut queue = lock(&self.queue);
        queue.last_number += 1;
        let number = queue.last_number;
        let (thread, now) = (thread::current(), Instant::now());
        queue.writers.push_back(Writer {
            number,
            thread,
            kind,
            is_renewal,
            queued_at: now,
            behind_readers: Duration::ZERO,
        });

        if queue.writers.len() > 1 {
            queue.note_wait(is_renewal);
        } else {
            queue.held_since = Some(now);
        }

        WriteGuard {
            write_lock: Arc::clone(self),
            number,
            kind,
        }
    }
}

impl Queue {
    fn position(&self, number: u64) -> Option<usize> {
        self.writers.iter().position(|it| it.number == number)
    }

    /// The holder, if its lock yields and a writer has waited for it.
    fn yielding_holder(&self) -> Option<Holder> {
        if self.writers.front()?.kind != Kind::Yielding {
            return None;
        }
        Some(Holder {
            held_since: self.held_since?,
            first_wait: self.waits.as_ref()?.start,
        })
    }

    /// Adds the time of a holder that has just left without a write to each waiter.
    fn count_wait_for_reader(&mut self) {
        let Some(held_since) = self.held_since else {
            return;
        };
        let now = Instant::now();
        for writer in &mut self.writers {
            writer.behind_readers += now - writer.queued_at.max(held_since);
        }
    }

    /// Also true if nobody waits.
    fn has_only_renewals_waiting(&self) -> bool {
        self.writers.iter().skip(1).all(|it| it.is_renewal)
    }

    fn note_wait(&mut self, is_renewal: bool) {
        let now = Instant::now();
        self.waits.get_or_insert(now..now).end = now;
        if !is_renewal {
            self.reported_waits.get_or_insert(now..now).end = now;
        }
    }
}

impl WriteGuard {
    fn is_first(&self) -> bool {
        let queue = lock(&self.write_lock.queue);
        queue
            .writers
            .front()
            .is_some_and(|it| it.number == self.number)
    }
}

impl YieldingGuard {
    pub(super) const fn new(guard: WriteGuard) -> Self {
        Self(guard)
    }

    pub(crate) fn is_preempted(&self) -> bool {
        !self.0.is_first()
    }

    pub(crate) fn preempt(&self) {
        let write_lock = &self.0.write_lock;
        let queue = lock(&write_lock.queue);
        if queue.position(self.0.number) == Some(0) {
            write_lock.remove(queue, 0);
        }
    }

    /// Makes the owner an ordinary holder of the lock. `None` if the guard was preempted.
    pub(crate) fn into_firm(self) -> Option<WriteGuard> {
        let Self(mut guard) = self;
        let write_lock = Arc::clone(&guard.write_lock);
        let mut queue = lock(&write_lock.queue);
        let is_held = queue.position(guard.number) == Some(0);
        if is_held {
            queue.writers[0].kind = Kind::Firm;
            guard.kind = Kind::Firm;
        }

        // Dropping a preempted guard locks the queue.
        drop(queue);
        is_held.then_some(guard)
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let queue = lock(&self.write_lock.queue);
        match queue.position(self.number) {
            Some(position) => self.write_lock.remove(queue, position),
            None => invariant(
                self.kind == Kind::Yielding,
                "a firm guard stays in the queue until it is dropped",
            ),
        }
    }
}
