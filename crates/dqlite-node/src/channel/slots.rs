//! Lets only a few statements compute at a time.
//!
//! Each session has a thread. In a peak, dozens of them would share the CPU with raft's thread, so
//! heartbeats would be late, and each statement would end just after its client has given up.
//!
//! A statement needs a *CPU slot* once it has computed for about 2 ms without a sleep. So point
//! queries need none, and neither do statements that wait for the disk or their client. The kernel
//! tells whether a thread has slept. A writer needs none, because other writers wait for its lock.
//!
//! # Waiting cannot deadlock
//!
//! A slot ends by itself unless its holder goes on computing, and a holder that computes gives it
//! up after [`TURN`]. So the first waiter gets a slot, whatever any other session waits for.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use parking_lot::Mutex;

use super::Channel;

/// A statement looks at its state this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// After this much CPU time, a statement lets the waiting ones go first.
const TURN: Duration = Duration::from_millis(50);
/// A new statement goes before those that have had a turn, unless they have waited for this time.
const HEAD_START: Duration = Duration::from_secs(1);
/// A slot is free if its holder has not computed for this time. A container's quota can stop a
/// holder for 100 ms.
const EXPIRY: Duration = Duration::from_millis(150);
/// A waiter looks this often for a cancellation, and for an expired slot.
const WAIT_INTERVAL: Duration = Duration::from_millis(50);
const SLOTS_PER_CPU: usize = 2;

/// The slots of a node.
#[derive(Debug)]
pub(super) struct Slots {
    count: usize,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the time at which its slot expires.
    holders: Vec<(ThreadId, Instant)>,
    /// In the order of their ranks.
    waiters: VecDeque<(Instant, Thread)>,
}

/// A thread's slot, or its place in the queue. Dropping this frees either.
#[derive(Debug)]
pub(super) struct Ticket {
    slots: Arc<Slots>,
    thread: ThreadId,
}

/// What the running statement of a channel has to do with slots. The default is a new statement.
#[derive(Debug, Default)]
pub(super) struct Computing {
    /// When the statement has last looked at its state.
    checked: Option<Instant>,
    /// The thread's count of sleeps at that time. The first look does not ask the kernel.
    sleeps: Option<i64>,
    /// The CPU time of the thread at which its turn is over; `None` before the first turn.
    turn_end: Option<Duration>,
    /// A statement that has slept has given its slot up, and keeps the rest of its turn.
    ticket: Option<Ticket>,
}

/// What the kernel has counted for this thread.
struct Usage {
    cpu_time: Duration,
    /// How often the thread has waited for anything but a CPU.
    sleeps: i64,
}

impl Channel {
    /// Call this now and then while a statement computes. Returns when the statement may go on, or
    /// is cancelled.
    pub(super) fn share_cpu(&self) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now < *state.computing.checked.get_or_insert(now) + CHECK_INTERVAL {
            return;
        }

        let usage = Usage::of_this_thread();
        let has_lock = state
            .lock
            .as_ref()
            .is_some_and(|it| it.position().is_some());
        let computing = &mut state.computing;
        computing.checked = Some(now);
        let has_slept = computing.sleeps.replace(usage.sleeps) != Some(usage.sleeps);
        if has_slept || has_lock {
            computing.ticket = None;
            return;
        }

        // A query with many rows sleeps each millisecond. If it queued after each sleep, a few
        // reports would slow it a hundredfold.
        if computing.turn_end.is_some_and(|end| usage.cpu_time < end) {
            if let Some(ticket) = &computing.ticket {
                ticket.renew(now);
            }
            return;
        }

        // The former slot must be free before this thread waits.
        computing.ticket = None;
        let rank = now + computing.turn_end.map_or(Duration::ZERO, |_| HEAD_START);
        let settings = Arc::clone(&state.settings);
        drop(state);
        let ticket = (settings.slots).take(rank, || self.poll_cancellation().is_some());

        let (admitted, usage) = (Instant::now(), Usage::of_this_thread());
        let waited = u64::try_from((admitted - now).as_micros()).unwrap_or(u64::MAX);
        settings
            .counters
            .slot_wait_us
            .fetch_add(waited, Ordering::Relaxed);
        self.state.lock().computing = Computing {
            checked: Some(admitted),
            sleeps: Some(usage.sleeps),
            turn_end: Some(usage.cpu_time + TURN),
            ticket,
        };
    }

    /// Frees the slot of a statement that has ended. [`Self::receive`] does that, too.
    pub(crate) fn end_statement(&self) {
        self.state.lock().computing = Computing::default();
    }
}

impl Slots {
    /// The number of CPUs is that of the container's quota, if it has one.
    pub(super) fn for_this_machine() -> Self {
        let cpus = thread::available_parallelism().map_or(1, NonZero::get);
        Self::new(cpus * SLOTS_PER_CPU)
    }

    fn new(count: usize) -> Self {
        Self {
            count,
            queue: Mutex::default(),
        }
    }

    /// Waits for a slot. Returns `None` if the statement is cancelled meanwhile.
    fn take(self: &Arc<Self>, rank: Instant, is_cancelled: impl Fn() -> bool) -> Option<Ticket> {
        let thread = thread::current();
        let ticket = Ticket {
            slots: Arc::clone(self),
            thread: thread.id(),
        };
        self.queue.lock().add(rank, thread);

        loop {
            let mut queue = self.queue.lock();
            queue.admit(self.count, Instant::now());
            // A slot may have expired before this thread has seen it. That counts as its turn.
            if queue.waiters.iter().all(|it| it.1.id() != ticket.thread) {
                return Some(ticket);
            }
            drop(queue);

            if is_cancelled() {
                return None;
            }
            thread::park_timeout(WAIT_INTERVAL);
        }
    }
}

impl Queue {
    fn add(&mut self, rank: Instant, thread: Thread) {
        let position = self.waiters.partition_point(|(other, _)| *other <= rank);
        self.waiters.insert(position, (rank, thread));
    }

    /// Gives the free and the expired slots to the first waiters.
    fn admit(&mut self, count: usize, now: Instant) {
        if self.waiters.is_empty() {
            return;
        }

        self.holders.retain(|(_, expiry)| now < *expiry);
        while self.holders.len() < count
            && let Some((_, waiter)) = self.waiters.pop_front()
        {
            self.holders.push((waiter.id(), now + EXPIRY));
            waiter.unpark();
        }
    }
}

impl Ticket {
    /// Does nothing if the slot has expired, and another thread has got it.
    fn renew(&self, now: Instant) {
        let mut queue = self.slots.queue.lock();
        if let Some((_, expiry)) = queue.holders.iter_mut().find(|it| it.0 == self.thread) {
            *expiry = now + EXPIRY;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = self.slots.queue.lock();
        queue.holders.retain(|(holder, _)| *holder != self.thread);
        queue
            .waiters
            .retain(|(_, waiter)| waiter.id() != self.thread);
        queue.admit(self.slots.count, Instant::now());
    }
}

impl Usage {
    fn of_this_thread() -> Self {
        let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("Linux counts this for each thread");
        let microseconds = (usage.user_time() + usage.system_time()).num_microseconds();
        Self {
            cpu_time: Duration::from_micros(microseconds.unsigned_abs()),
            sleeps: usage.voluntary_context_switches(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_that_waits_for_a_waiter_loses_its_slot() {
        let slots = Arc::new(Slots::new(1));
        let began = Instant::now();
        let _ticket = slots.take(began, || false).unwrap();

        let is_served =
            thread::scope(|scope| scope.spawn(|| slots.take(began, || false).is_some()).join());
        assert!(is_served.unwrap() && began.elapsed() >= EXPIRY);
    }

    #[test]
    fn cancelled_waiter_leaves_the_queue() {
        let slots = Arc::new(Slots::new(0));
        assert!(slots.take(Instant::now(), || true).is_none());
        assert!(slots.queue.lock().waiters.is_empty());
    }

    #[test]
    fn free_slots_go_to_the_first_waiters() {
        let threads = [(); 3].map(|()| thread::spawn(thread::current).join().unwrap());
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(now + HEAD_START, threads[2].clone());
        queue.add(now, threads[0].clone());
        queue.add(now, threads[1].clone());
        let holders = |queue: &Queue| -> Vec<_> { queue.holders.iter().map(|it| it.0).collect() };

        queue.admit(2, now);
        queue.admit(2, now + EXPIRY / 2);
        assert_eq!(holders(&queue), [threads[0].id(), threads[1].id()]);
        queue.admit(2, now + EXPIRY);
        assert_eq!(holders(&queue), [threads[2].id()]);
    }
}
