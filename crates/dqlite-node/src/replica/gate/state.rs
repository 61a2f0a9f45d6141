//! Who has passed the gate, and how long a drain waits for them. PURE.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dqlite_store::{LockProbe, TimedWait};

/// The longest drain. A writer may call a payment service before it commits, and a rollback would
/// not undo the charge.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a drain waits for transactions that have only read. One that was open for this time
/// before the drain is not waited for at all.
pub(crate) const READER_TIMEOUT: Duration = Duration::from_secs(1);
/// A drain has this time even after earlier ones have used up their shared limit. Otherwise one
/// long transaction would make the next attempt end all short ones.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
/// A drain shares the limit of an attempt that has ended less than this time ago.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct GateState {
    passes: BTreeMap<u64, Holder>,
    last_pass: u64,
    /// The number of drains, and of the transfers after them, that keep the gate closed.
    closers: u32,
    has_stopped: bool,
    last_drain: Option<Drain>,
    /// The rest of the shared limit, and when it was last set or used.
    allowance: Option<(Duration, Instant)>,
}

/// A transaction, or a write of its own.
#[derive(Debug)]
struct Holder {
    since: Instant,
    /// True if it has the write lock, or runs a statement that may take the lock.
    may_write: bool,
    /// Present if it has begun with a yielding lock. Its own thread does not notice the yield.
    yielding_lock: Option<LockProbe>,
}

/// What happens to a request that would begin a write or a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It runs, and has the pass with this number until its transaction has ended.
    Pass(u64),
    Wait,
    /// The node stops.
    Refused,
}

/// One wait for the open transactions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drain {
    begun: Instant,
    pub(crate) deadline: Instant,
}

impl Holder {
    /// A yielding transaction counts while it has the lock: it may be calling a payment service.
    fn is_writer(&self) -> bool {
        let holds = |probe: &LockProbe| probe.position() == Some(0);
        self.may_write || self.yielding_lock.as_ref().is_some_and(holds)
    }
}

impl GateState {
    pub(crate) const fn is_closed(&self) -> bool {
        self.closers > 0 || self.has_stopped
    }

    pub(crate) fn enter(&mut self, now: Instant) -> Admission {
        if self.has_stopped {
            return Admission::Refused;
        }
        if self.closers > 0 {
            return Admission::Wait;
        }

        self.last_pass += 1;
        let holder = Holder {
            since: now,
            may_write: true,
            yielding_lock: None,
        };
        self.passes.insert(self.last_pass, holder);
        Admission::Pass(self.last_pass)
    }

    pub(crate) fn set_may_write(&mut self, pass: u64, may_write: bool) {
        let holder = self.passes.get_mut(&pass).expect("a pass leaves once");
        holder.may_write = may_write;
    }

    pub(crate) fn note_yielding_lock(&mut self, pass: u64, probe: LockProbe) {
        let holder = self.passes.get_mut(&pass).expect("a pass leaves once");
        holder.yielding_lock = Some(probe);
    }

    pub(crate) fn leave(&mut self, pass: u64) {
        self.passes.remove(&pass).expect("a pass leaves once");
    }

    /// Gives the next drains at most this time together.
    pub(crate) fn allow(&mut self, limit: Duration, now: Instant) {
        self.allowance = Some((limit.min(DRAIN_TIMEOUT), now));
    }

    /// Closes the gate until [`Self::open`].
    pub(crate) fn close(&mut self, now: Instant) -> Drain {
        self.closers += 1;

        let limit = match self.allowance {
            Some((rest, since)) if now.saturating_duration_since(since) < ATTEMPT_INTERVAL => rest,
            _ => DRAIN_TIMEOUT,
        };
        *self.last_drain.insert(Drain {
            begun: now,
            deadline: now + limit.max(MIN_DRAIN_TIMEOUT),
        })
    }

    pub(crate) fn last_drain(&self) -> Option<TimedWait> {
        let Drain { begun, deadline } = self.last_drain?;
        Some(TimedWait {
            start: begun,
            timeout: deadline - begun,
        })
    }

    /// Returns true if no transaction is left for which the drain waits.
    ///
    /// An old transaction that only reads is probably a report, which finishes on the former
    /// leader. A young one may still write.
    pub(crate) fn is_drained(&self, drain: Drain) -> bool {
        let is_old = |since| drain.begun.saturating_duration_since(since) >= READER_TIMEOUT;
        (self.passes.values()).all(|holder| !holder.is_writer() && is_old(holder.since))
    }

    /// When the drain gives up on the transactions that are open now.
    pub(crate) fn expiry(&self, drain: Drain) -> Instant {
        if self.passes.values().any(Holder::is_writer) {
            drain.deadline
        } else {
            drain.deadline.min(drain.begun + READER_TIMEOUT)
        }
    }

    /// Undoes one [`Self::close`]. The wait of its drain has ended at `drained`.
    pub(crate) fn open(&mut self, drain: Drain, drained: Instant, now: Instant) {
        self.closers -= 1;
        self.allowance = Some((drain.deadline.saturating_duration_since(drained), now));
    }

    /// Refuses all later requests.
    pub(crate) const fn stop(&mut self) {
        self.has_stopped = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(gate: &mut GateState, now: Instant) -> u64 {
        match gate.enter(now) {
            Admission::Pass(number) => number,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn drain_waits_for_writers_and_young_readers() {
        let (mut gate, start) = (GateState::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let [old_writer, old_reader, young_reader] = [0, 0, 1500].map(|ms| pass(&mut gate, at(ms)));
        gate.set_may_write(old_reader, false);
        gate.set_may_write(young_reader, false);

        let drain = gate.close(at(2000));
        gate.leave(young_reader);
        assert!(!gate.is_drained(drain));
        gate.leave(old_writer);
        assert!(gate.is_drained(drain));
        gate.set_may_write(old_reader, true);
        assert!(!gate.is_drained(drain));

        gate.open(drain, at(2000), at(2000));
        gate.leave(old_reader);
        let young_reader = pass(&mut gate, at(2000));
        gate.set_may_write(young_reader, false);
        let drain = gate.close(at(2500));
        assert!(!gate.is_drained(drain));
    }

    #[test]
    fn only_a_writer_gets_the_whole_drain() {
        let (mut gate, now) = (GateState::default(), Instant::now());
        let [writer, reader] = [(); 2].map(|()| pass(&mut gate, now));
        gate.set_may_write(reader, false);

        let drain = gate.close(now);
        assert_eq!(gate.expiry(drain), now + Duration::from_secs(5));
        gate.leave(writer);
        assert_eq!(gate.expiry(drain), now + Duration::from_secs(1));
        gate.set_may_write(reader, true);
        assert_eq!(gate.expiry(drain), now + Duration::from_secs(5));
    }

    #[test]
    fn gate_opens_after_the_last_of_two_transfers() {
        let (mut gate, now) = (GateState::default(), Instant::now());
        let [first, second] = [gate.close(now), gate.close(now)];

        gate.open(first, now, now);
        assert_eq!(gate.enter(now), Admission::Wait);
        gate.open(second, now, now);
        assert_eq!(gate.enter(now), Admission::Pass(1));
        gate.stop();
        assert_eq!(gate.enter(now), Admission::Refused);
    }

    #[test]
    fn repeated_attempts_share_one_limit() {
        let (mut gate, start) = (GateState::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        gate.allow(Duration::from_millis(500), at(0));

        for (begun, deadline, drained, failed) in [
            (0, 500, 300, 2000),
            (2100, 2300, 2300, 4000),
            (4100, 4150, 4150, 5000),
            (9000, 14_000, 9000, 9000),
        ] {
            let drain = gate.close(at(begun));
            assert_eq!(drain.deadline, at(deadline), "the attempt at {begun}");
            gate.open(drain, at(drained), at(failed));
        }
    }
}
