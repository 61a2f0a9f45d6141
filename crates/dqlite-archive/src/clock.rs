//! Tells the time that has passed from a jump of the leader's clock. PURE.
//!
//! A point keeps its time as it was read. It also has a *steady time*, which advances only by time
//! that has provably passed. Retention counts steady time.

use std::time::Duration;

use crate::time::Time;

/// If the clock and the uptime advance more differently, the clock has jumped.
const MAX_DRIFT: Duration = Duration::from_secs(2);
/// No uptime spans a change of machines. A step up to this length is believed then.
const MAX_UNMEASURED_STEP: Duration = Duration::from_secs(15);

/// A reading of a machine's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uptime {
    /// Only readings with the same number can be compared.
    pub boot: u64,
    /// Milliseconds since the boot, exact to a second.
    pub ms: u64,
}

/// The clocks at one capture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) time: Time,
    pub(crate) steady: Time,
    pub(crate) uptime: Option<Uptime>,
}

/// What the leader's clock has done between two readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Movement {
    Regular,
    Jump,
    /// It has advanced far, and nothing tells whether so much time has passed.
    Unproven,
}

/// A place in the chain where the time goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setback {
    /// The first point after the setback.
    pub(crate) number: u64,
    pub(crate) from: Time,
    pub(crate) to: Time,
}

/// The points between two setbacks. Their times ascend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) begin: Option<Setback>,
    pub(crate) end: Option<Setback>,
}

impl Reading {
    pub(crate) const fn first(time: Time, uptime: Option<Uptime>) -> Self {
        Self {
            time,
            steady: time,
            uptime,
        }
    }

    pub(crate) fn next(self, time: Time, uptime: Option<Uptime>) -> (Self, Movement) {
        let shown = time.since(self.time);
        let comparable = self
            .uptime
            .zip(uptime)
            .filter(|(old, new)| old.boot == new.boot);
        let measured = comparable.and_then(|(old, new)| new.ms.checked_sub(old.ms));
        let (passed, movement) = match measured.map(Duration::from_millis) {
            _ if time < self.time => (Duration::ZERO, Movement::Jump),
            Some(passed) if passed.abs_diff(shown) <= MAX_DRIFT => (passed, Movement::Regular),
            Some(passed) => (passed.min(shown), Movement::Jump),
            None if shown <= MAX_UNMEASURED_STEP => (shown, Movement::Regular),
            None => (Duration::ZERO, Movement::Unproven),
        };
        let steady = self.steady.plus(passed);
        (
            Self {
                time,
                steady,
                uptime,
            },
            movement,
        )
    }
}

impl Stretch {
    /// Divides the chain at its setbacks.
    pub(crate) fn all(setbacks: &[Setback]) -> impl Iterator<Item = Self> {
        let borders = setbacks.iter().copied().map(Some);
        let begins = [None].into_iter().chain(borders.clone());
        begins
            .zip(borders.chain([None]))
            .map(|(begin, end)| Self { begin, end })
    }

    pub(crate) fn may_have(self, time: Time) -> bool {
        self.begin.is_none_or(|it| it.to <= time) && self.end.is_none_or(|it| time <= it.from)
    }
}
