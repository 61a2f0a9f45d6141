//! The write lock of a database during one leadership: a fair queue with a timeout.
//!
//! A writer holds the lock while its [`WriteGuard`] is the first in the queue. Only the holder sees
//! the tip and moves it. [`view`](crate::sqlite::view) decides when a guard is dropped.
//!
//! The end of a leadership closes the lock, and takes it from nobody. A session that is stuck in a
//! statement thus keeps a lock that means nothing, and the next leadership begins with a new one.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, Instant};

use crate::concurrent::rowids::Rowids;
use crate::host::Interrupt;
use crate::invariant::invariant;
use crate::sync::lock;

/// Each waiter wakes to look for an interrupt. In a long queue it does so less often, or the
/// waiters would take the CPU from the holder.
const INTERRUPT_INTERVAL_PER_WAITER: Duration = Duration::from_millis(3);
const MIN_INTERRUPT_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERRUPT_INTERVAL: Duration = Duration::from_millis(150);
/// Writers that have given up count as blocked for this time, because they will come again.
const RETRY_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct WriteLock {
    queue: Mutex<Queue>,
    is_closed: AtomicBool,
    /// The reservations end with the leadership, as the transactions that have them do.
    pub(crate) rowids: Mutex<Rowids>,
}

#[derive(Default)]
struct Queue {
    /// The first one holds the lock. So nobody can overtake a waiter that is about to wake.
    writers: VecDeque<Writer>,
    last_number: u64,
    /// From the first to the last time at which a writer has waited for the present holder.
    waits: Option<Range<Instant>>,
}

struct Writer {
    /// The number of its guard. The numbers rise along the queue.
    number: u64,
    thread: Thread,
}

/// How long a writer waits for the lock.
#[derive(Clone, Copy)]
pub(crate) struct LockTimeouts {
    pub(crate) total: Duration,
    /// The wait also ends if one holder keeps the lock for so long.
    pub(crate) per_holder: Duration,
}

impl LockTimeouts {
    pub(crate) const fn total(total: Duration) -> Self {
        Self {
            total,
            per_holder: Duration::MAX,
        }
    }
}

/// Tells other threads about the place of one connection in the queue.
pub struct LockProbe {
    write_lock: Arc<WriteLock>,
    thread: ThreadId,
}

/// A place in the queue. Dropping the first one hands the lock to the next.
pub(crate) struct WriteGuard {
    write_lock: Arc<WriteLock>,
    number: u64,
}

impl WriteLock {
    /// Waits for the lock. Returns `None` after the timeout, an interrupt, or [`Self::close`].
    pub(crate) fn acquire(
        self: &Arc<Self>,
        timeouts: LockTimeouts,
        interrupt: &dyn Interrupt,
    ) -> Option<WriteGuard> {
        // A writer that finds the lock free reads no clock, and reports no wait.
        let guard = self.enqueue();
        if !self.is_closed() && guard.is_first() {
            return Some(guard);
        }

        let start = Instant::now();
        let acquired = self.wait(guard, start, timeouts, interrupt);
        interrupt.waited_for_lock(start.elapsed());
        acquired
    }

    /// Parks the thread until the guard is the first. A guard that gives up leaves the queue here.
    fn wait(
        &self,
        guard: WriteGuard,
        start: Instant,
        timeouts: LockTimeouts,
        interrupt: &dyn Interrupt,
    ) -> Option<WriteGuard> {
        let (mut last_holder, mut holder_seen) = (self.holder(), start);
        while !self.is_closed() {
            let holder = self.holder();
            if holder == Some(guard.number) {
                return Some(guard);
            }
            if holder != last_holder {
                (last_holder, holder_seen) = (holder, Instant::now());
            }

            let left_for_holder = timeouts.per_holder.saturating_sub(holder_seen.elapsed());
            let left = timeouts.total.saturating_sub(start.elapsed());
            let left = left.min(left_for_holder);
            if left.is_zero() || interrupt.is_requested() {
                break;
            }

            // If the holder has passed the lock on since the check above, the thread has its token
            // already, and does not park.
            let interval = INTERRUPT_INTERVAL_PER_WAITER
                .saturating_mul(self.waiters())
                .clamp(MIN_INTERRUPT_INTERVAL, MAX_INTERRUPT_INTERVAL);
            thread::park_timeout(left.min(interval));
        }
        None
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

    /// The number of writers behind the one that holds the lock.
    pub(crate) fn waiters(&self) -> u32 {
        let waiters = lock(&self.queue).writers.len().saturating_sub(1);
        waiters.try_into().unwrap_or(u32::MAX)
    }

    /// The number of the guard that holds the lock.
    fn holder(&self) -> Option<u64> {
        lock(&self.queue).writers.front().map(|first| first.number)
    }

    fn enqueue(self: &Arc<Self>) -> WriteGuard {
        let mut queue = lock(&self.queue);
        queue.last_number += 1;
        let number = queue.last_number;
        let thread = thread::current();
        queue.writers.push_back(Writer { number, thread });

        if queue.writers.len() > 1 {
            queue.note_wait();
        }

        WriteGuard {
            write_lock: Arc::clone(self),
            number,
        }
    }
}

impl Queue {
    fn note_wait(&mut self) {
        let now = Instant::now();
        let waits = self.waits.get_or_insert(now..now);
        waits.end = now;
    }
}

impl LockProbe {
    /// The probe of the connection that runs on this thread.
    pub(crate) fn new(write_lock: Arc<WriteLock>) -> Self {
        let thread = thread::current().id();
        Self { write_lock, thread }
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

    /// For how long writers have waited for this connection, if it holds the lock.
    pub fn blocked_for(&self) -> Option<Duration> {
        let queue = lock(&self.write_lock.queue);
        let holder = queue.writers.front()?;
        if holder.thread.id() != self.thread || self.write_lock.is_closed() {
            return None;
        }

        let waits = queue.waits.as_ref()?;
        if queue.writers.len() > 1 {
            return Some(waits.start.elapsed());
        }

        // All waiters have given up.
        let may_return = waits.end.elapsed() < RETRY_TIME;
        may_return.then(|| waits.end - waits.start)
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

impl WriteGuard {
    fn is_first(&self) -> bool {
        self.write_lock.holder() == Some(self.number)
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let mut queue = lock(&self.write_lock.queue);
        let position = queue
            .writers
            .partition_point(|writer| writer.number < self.number);
        let is_own = queue
            .writers
            .remove(position)
            .is_some_and(|writer| writer.number == self.number);
        invariant(is_own, "a guard stays in the queue until it is dropped");

        // A waiter has given up, and the holder stays the same.
        if position > 0 {
            queue.note_wait();
            return;
        }

        // This is done under the lock of the queue. Otherwise the next writer could begin at once,
        // and its first inserts would be forgotten, too.
        lock(&self.write_lock.rowids).end_write();

        // The remaining waiters wait for a new holder from now on.
        queue.waits = None;
        if queue.writers.len() > 1 {
            queue.note_wait();
        }

        // The next writer wakes after the unlock, because its first step is to lock the queue.
        let next = queue.writers.front().map(|writer| writer.thread.clone());
        drop(queue);
        if let Some(thread) = next {
            thread.unpark();
        }
    }
}
