//! The write lock of a database during one leadership: a fair queue with a timeout.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, Instant};

use crate::concurrent::rowids::Rowids;
use crate::host::Interrupt;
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
    writers: VecDeque<(u64, Thread)>,
    last_number: u64,
    /// From the first to the last time at which a writer has waited for the present holder.
    waits: Option<Range<Instant>>,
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
        timeout: Duration,
        interrupt: &dyn Interrupt,
    ) -> Option<WriteGuard> {
        let guard = self.enqueue();
        if !self.is_closed() && guard.is_first() {
            return Some(guard);
        }
        let start = Instant::now();
        let guard = self.wait(guard, start, timeout, interrupt);
        interrupt.waited_for_lock(start.elapsed());
        guard
    }

    fn wait(
        &self,
        guard: WriteGuard,
        start: Instant,
        timeout: Duration,
        interrupt: &dyn Interrupt,
    ) -> Option<WriteGuard> {
        while !self.is_closed() {
            if guard.is_first() {
                return Some(guard);
            }
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() || interrupt.is_requested() {
                break;
            }
            let interval = INTERRUPT_INTERVAL_PER_WAITER
                .saturating_mul(self.waiters())
                .clamp(MIN_INTERRUPT_INTERVAL, MAX_INTERRUPT_INTERVAL);
            thread::park_timeout(left.min(interval));
        }
        None
    }

    /// Ends the lock for good. The next leadership has a new one, which no old session can hold.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for (_, thread) in lock(&self.queue).writers.iter().skip(1) {
            thread.unpark();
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

    fn enqueue(self: &Arc<Self>) -> WriteGuard {
        let mut queue = lock(&self.queue);
        queue.last_number += 1;
        let number = queue.last_number;
        queue.writers.push_back((number, thread::current()));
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
        self.waits.get_or_insert(now..now).end = now;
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
        let queue = lock(&self.write_lock.queue);
        queue.writers.iter().position(|it| it.1.id() == self.thread)
    }

    /// For how long writers have waited for this connection, if it holds the lock.
    pub fn blocked_for(&self) -> Option<Duration> {
        let queue = lock(&self.write_lock.queue);
        let is_holder = queue.writers.front()?.1.id() == self.thread;
        let waits = queue
            .waits
            .as_ref()
            .filter(|_| is_holder && !self.write_lock.is_closed())?;
        if queue.writers.len() > 1 {
            return Some(waits.start.elapsed());
        }
        (waits.end.elapsed() < RETRY_TIME).then(|| waits.end - waits.start)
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
        let queue = lock(&self.write_lock.queue);
        queue
            .writers
            .front()
            .is_some_and(|(number, _)| *number == self.number)
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let mut queue = lock(&self.write_lock.queue);
        let position = queue
            .writers
            .partition_point(|(number, _)| *number < self.number);
        queue.writers.remove(position);
        if position == 0 {
            queue.waits = None;
            // Under the lock of the queue, so that no insert of the next writer is forgotten.
            lock(&self.write_lock.rowids).end_write();
        }
        if position > 0 || queue.writers.len() > 1 {
            queue.note_wait();
        }
        let next = queue.writers.front().filter(|_| position == 0).cloned();
        drop(queue);
        if let Some((_, thread)) = next {
            thread.unpark();
        }
    }
}
