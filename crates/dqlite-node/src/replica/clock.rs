//! The clock of raft.
//!
//! Raft compares the times that it gets with each other:
//! followers start an election, and a leader steps down, when an election timeout has passed
//! without a message. One fixed timeout cannot tell a dead node from a busy one, but this process
//! can; see [`failure_detector`](crate::failure_detector). So the clock
//!
//! * runs like any other while nothing else is known,
//! * runs slowly for the time in which a busy node explains the missing messages,
//! * skips an election timeout when the leader's process has ended.
//!
//! Raft stays correct with any clock: time decides when an election starts, not who wins it. The
//! lease does not use this clock. This is rule 10 in `dqlite-raft/src/driver/rules/mod.rs`.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use dqlite_raft::Status;
use parking_lot::Mutex;

use super::thread_activity;
use crate::time::{micros, process_time};

/// While a silence is explained, the clock runs this many times slower.
const SLOWDOWN: u32 = 64;
/// The longest part of one silence in which the clock runs slowly without any progress.
const MAX_SLOWED: Duration = Duration::from_mins(1);
/// Raft assumes that more than any timeout has passed since time 0.
const START: Duration = Duration::from_hours(1);
/// The event loop reads the clock at each heartbeat interval, unless something keeps it busy for
/// longer than this many intervals.
pub(crate) const BUSY_INTERVALS: u32 = 2;
/// A loop that computes for longer without reading the clock probably never ends. The largest
/// transaction takes less than two seconds.
const MAX_BUSY_CPU: Duration = Duration::from_secs(5);
/// A loop that waits for the disk for this long, without any computation, probably never continues.
const MAX_BLOCKED: Duration = Duration::from_secs(10);
/// Raft has stopped if nothing has read the clock for this many intervals.
const STOPPED_INTERVALS: u32 = 20;

/// The times of raft, which all members share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftTimes {
    /// The leader sends a message at least this often.
    pub(crate) heartbeat: Duration,
    /// A follower waits between one and two of these for a message.
    pub(crate) election: Duration,
}

impl RaftTimes {
    /// Upstream nodes derive them from the latency in the same way.
    pub(crate) fn new(network_latency_ms: u32) -> Self {
        let latency = Duration::from_millis(network_latency_ms.into());
        Self {
            heartbeat: latency * 3 / 2,
            election: latency * 15,
        }
    }

    /// The times with the election timeout that raft has now.
    pub(crate) fn under_pressure(self, status: &Status) -> Self {
        Self {
            election: self.election.max(status.election_timeout),
            ..self
        }
    }
}

/// Raft's clock. Its readings also show whether raft's thread runs.
#[derive(Debug)]
pub(crate) struct Clock {
    time: Mutex<RaftClock>,
    busy: Mutex<BusyPeriod>,
    /// When raft last read the clock, in microseconds of the process, and its thread.
    read_at: AtomicU64,
    thread: AtomicU32,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            time: Mutex::new(RaftClock::new()),
            busy: Mutex::new(BusyPeriod::new()),
            read_at: AtomicU64::new(0),
            thread: AtomicU32::new(0),
        }
    }
}

impl Clock {
    /// The time for raft. Only the thread that runs the event loop calls this.
    pub(super) fn read(&self) -> Duration {
        let now = process_time();
        self.read_at.store(micros(now), Ordering::Relaxed);
        self.thread
            .store(thread_activity::current_thread(), Ordering::Relaxed);
        self.time.lock().read(now)
    }

    /// Slows the clock, or lets it skip.
    pub(crate) fn adjust(&self, change: impl FnOnce(&mut RaftClock)) {
        change(&mut self.time.lock());
    }

    /// A large message is on its way, so the silence may last longer.
    pub(crate) fn record_progress(&self) {
        self.time.lock().record_progress();
    }

    /// When raft's thread last read the clock.
    pub(crate) fn read_at(&self) -> Duration {
        Duration::from_micros(self.read_at.load(Ordering::Relaxed))
    }

    /// The CPU time of raft's thread, and whether it wants a CPU or waits for the disk.
    pub(crate) fn activity(&self) -> (Duration, bool) {
        thread_activity::activity(self.thread.load(Ordering::Relaxed))
    }

    /// Returns since when raft's thread has been busy with one thing, if it is and if that can
    /// still end.
    pub(crate) fn busy_since(&self, heartbeat: Duration) -> Option<Duration> {
        let (read_at, now) = (self.read_at(), process_time());
        if now.saturating_sub(read_at) <= heartbeat * BUSY_INTERVALS {
            return None;
        }
        // A thread that sleeps is not busy: raft has stopped.
        let (cpu, at_work) = self.activity();
        (!self.busy.lock().is_endless(read_at, now, cpu) && at_work).then_some(read_at)
    }

    /// Returns true if raft has read the clock lately.
    pub(super) fn is_read(&self, heartbeat: Duration) -> bool {
        process_time().saturating_sub(self.read_at()) < heartbeat * STOPPED_INTERVALS
    }
}

/// A time in which the event loop has not read the clock.
#[derive(Debug)]
struct BusyPeriod {
    /// When the loop last read the clock.
    since: Duration,
    /// The CPU time of the loop when the period was noticed.
    first_cpu: Duration,
    /// The last known CPU time, and when it had changed.
    cpu: Duration,
    changed: Duration,
}

impl BusyPeriod {
    const fn new() -> Self {
        Self {
            since: Duration::ZERO,
            first_cpu: Duration::ZERO,
            cpu: Duration::ZERO,
            changed: Duration::ZERO,
        }
    }

    /// Returns true if the loop computes or waits for too long. On a busy machine it may need much
    /// more time for the same work, but not more CPU time.
    fn is_endless(&mut self, since: Duration, now: Duration, cpu: Duration) -> bool {
        if self.since != since {
            (self.since, self.first_cpu, self.changed) = (since, cpu, now);
        }
        if self.cpu != cpu {
            (self.cpu, self.changed) = (cpu, now);
        }
        cpu.saturating_sub(self.first_cpu) > MAX_BUSY_CPU
            || now.saturating_sub(self.changed) > MAX_BLOCKED
    }
}

/// A clock that can run slowly and skip time, but never goes back or stands still.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftClock {
    /// From this time on the clock runs at full speed, starting with `value`.
    anchor: Duration,
    value: Duration,
    read_at: Duration,
    read: Duration,
    /// How much of the current silence was slowed since the last progress.
    slowed: Duration,
}

impl RaftClock {
    pub(crate) const fn new() -> Self {
        Self {
            anchor: Duration::ZERO,
            value: START,
            read_at: Duration::ZERO,
            read: START,
            slowed: Duration::ZERO,
        }
    }

    pub(crate) fn read(&mut self, now: Duration) -> Duration {
        let now = now.max(self.read_at);
        // A silence is explained after a part of it has already been counted. The clock then waits,
        // still moving, until the slower count has caught up.
        let slowest = self.read + now.saturating_sub(self.read_at) / SLOWDOWN;
        let value = self.value + now.saturating_sub(self.anchor);
        (self.read_at, self.read) = (now, slowest.max(value));
        self.read
    }

    /// Slows the clock for the silence between these times, which a busy node explains.
    pub(crate) fn excuse(&mut self, from: Duration, until: Duration) {
        if from > self.anchor {
            // A new silence: the time before it counts in full.
            self.value += from.saturating_sub(self.anchor);
            (self.anchor, self.slowed) = (from, Duration::ZERO);
        }
        let silence = until.saturating_sub(self.anchor);
        let slowed = silence.min(MAX_SLOWED.saturating_sub(self.slowed));
        self.anchor += slowed;
        self.value += slowed / SLOWDOWN;
        self.slowed += slowed;
    }

    const fn record_progress(&mut self) {
        self.slowed = Duration::ZERO;
    }

    /// Lets the clock skip some time at once.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.value += time;
        self.read += time;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn clock_runs_at_normal_speed_by_default() {
        let mut clock = RaftClock::new();
        let first = clock.read(ms(500));
        assert_eq!(clock.read(ms(1700)), first + ms(1200));
    }

    #[test]
    fn explained_silence_counts_little() {
        let mut clock = RaftClock::new();
        let before = clock.read(ms(1000));
        for time in (1050..3000).step_by(50) {
            clock.excuse(ms(1000), ms(time));
            assert!(clock.read(ms(time + 20)) < before + ms(100));
        }
        // From the last proof of life on, every millisecond counts.
        assert!(clock.read(ms(2950 + 300)) >= before + ms(300));
    }

    #[test]
    fn silence_is_slowed_for_a_limited_time() {
        let mut clock = RaftClock::new();
        let before = clock.read(ms(1000));
        for time in (1050..100_000).step_by(50) {
            clock.excuse(ms(1000), ms(time));
        }
        let passed = clock.read(ms(100_000)).saturating_sub(before);
        assert!(passed + MAX_SLOWED >= ms(99_000), "{passed:?}");
    }

    #[test]
    fn silence_with_progress_is_slowed_for_longer() {
        let mut clock = RaftClock::new();
        let before = clock.read(ms(1000));
        for time in (1050..100_000).step_by(50) {
            clock.record_progress();
            clock.excuse(ms(1000), ms(time));
        }
        assert!(clock.read(ms(100_000)) < before + ms(2000));
    }

    #[test]
    fn skipped_time_counts_once() {
        let mut clock = RaftClock::new();
        let before = clock.read(ms(1000));
        clock.skip(ms(600));
        assert_eq!(clock.read(ms(1000)), before + ms(600));
        assert_eq!(clock.read(ms(1100)), before + ms(700));
    }

    #[test]
    fn endless_work_is_recognised_by_its_cpu_time() {
        let mut busy = BusyPeriod::new();
        assert!(!busy.is_endless(ms(100), ms(200), ms(70_000)));
        assert!(!busy.is_endless(ms(100), ms(9000), ms(75_000)));
        assert!(busy.is_endless(ms(100), ms(9100), ms(75_010)));
        let after_read = busy.is_endless(ms(9200), ms(9300), ms(75_020));
        assert!(!after_read);
    }

    #[test]
    fn slow_work_ends_and_blocked_loop_does_not() {
        let mut busy = BusyPeriod::new();
        for second in 1..50 {
            assert!(!busy.is_endless(ms(100), ms(second * 1000), ms(second * 10)));
        }
        assert!(!busy.is_endless(ms(100), ms(59_000), ms(490)));
        assert!(busy.is_endless(ms(100), ms(59_100), ms(490)));
    }

    #[derive(Clone, Debug)]
    enum Event {
        Read,
        /// The age of the beginning of the silence, and of the time until which it is explained.
        Excuse(u64, u64),
        Skip(u64),
    }

    fn event() -> impl Strategy<Value = (u64, Event)> {
        let event = prop_oneof![
            3 => Just(Event::Read),
            3 => (0..5000_u64, 0..300_u64).prop_map(|(from, until)| Event::Excuse(from, until)),
            1 => (0..2000_u64).prop_map(Event::Skip),
        ];
        (0..400_u64, event)
    }

    proptest! {
        #[test]
        fn clock_stays_between_slowest_and_normal_speed(
            events in prop::collection::vec(event(), 1..200)
        ) {
            let mut clock = RaftClock::new();
            let (mut now, mut last, mut skipped) = (ms(10_000), Duration::ZERO, Duration::ZERO);
            let mut value = clock.read(now);
            last = last.max(now);
            for (pause, event) in events {
                now += ms(pause);
                match event {
                    Event::Read => {
                        let read = clock.read(now);
                        let passed = now.saturating_sub(last);
                        prop_assert!(read >= value + skipped + passed / SLOWDOWN);
                        prop_assert!(read <= value + skipped + passed);
                        (value, last, skipped) = (read, now, Duration::ZERO);
                    }
                    Event::Excuse(from, until) => {
                        clock.excuse(now.saturating_sub(ms(from)), now.saturating_sub(ms(until)));
                    }
                    Event::Skip(time) => {
                        clock.skip(ms(time));
                        skipped += ms(time);
                    }
                }
            }
        }

        /// A leader that is cut off steps down, and its followers start an election, after their
        /// timeouts, whatever was explained before.
        #[test]
        fn timeouts_expire_after_last_proof_of_life(
            proofs in prop::collection::vec((1..150_u64, 0..100_u64), 0..100),
            timeout in 15..3000_u64,
        ) {
            let mut clock = RaftClock::new();
            let mut now = ms(1000);
            let started = clock.read(now);
            let mut proven = now;
            for (pause, delay) in proofs {
                now += ms(pause);
                clock.read(now);
                proven = proven.max(now.saturating_sub(ms(delay.min(pause))));
                clock.excuse(ms(1000), proven);
            }
            prop_assert!(clock.read(proven + ms(timeout)) >= started + ms(timeout));
        }
    }
}
