//! Decides whether raft's thread is stuck, from the time it has not run its timers. Pure functions.

use std::time::{Duration, Instant};

use crate::error::WatchdogVerdict;

/// Samples are taken several times a second. After a longer gap this process did not run (SIGSTOP,
/// a debugger, a suspended machine), and neither did raft.
const MAX_GAP: Duration = Duration::from_secs(1);
/// Applying a long log keeps raft's event loop busy for
/// seconds, so a busy loop gets this many times the timeout.
const COMPUTING_FACTOR: u32 = 12;
/// A loop that is busy for less than a tenth of the time is waiting for something, and so is one
/// that has done nothing since it was busy. Writing 100 MB to a busy disk can block it for seconds
/// without using CPU time.
const IDLE_SHARE: u32 = 10;

/// One sample of raft's activity.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    /// True if raft has read its clock since the last sample.
    pub(super) answered: bool,
    /// Total CPU time of raft's event loop.
    pub(super) cpu: Duration,
    /// True if the loop wants a CPU or waits for the disk.
    pub(super) at_work: bool,
}

/// The samples since the last answer.
#[derive(Debug)]
pub(super) struct ResponseMonitor {
    timeout: Duration,
    last: Option<Instant>,
    lasted: Duration,
    /// CPU time of the loop when it last answered.
    cpu: Duration,
    /// How long the loop was busy since then.
    at_work: Duration,
    /// How long the loop has done nothing at all.
    idle: Duration,
    /// CPU time of the loop at the last sample.
    last_cpu: Duration,
}

impl ResponseMonitor {
    /// Reports a raft that does not run for `timeout`.
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            last: None,
            lasted: Duration::ZERO,
            cpu: Duration::ZERO,
            at_work: Duration::ZERO,
            idle: Duration::ZERO,
            last_cpu: Duration::ZERO,
        }
    }

    /// Adds a sample. Returns a verdict if raft is stuck.
    pub(super) fn look(&mut self, look: Sample) -> Option<WatchdogVerdict> {
        let before = self.last.replace(look.at);
        let last_cpu = std::mem::replace(&mut self.last_cpu, look.cpu);
        let Some(before) = before.filter(|_| !look.answered) else {
            (self.lasted, self.at_work, self.idle) = Default::default();
            self.cpu = look.cpu;
            return None;
        };
        let gap = look.at.saturating_duration_since(before);
        if gap <= MAX_GAP {
            self.lasted += gap;
            self.idle += gap;
            if look.at_work {
                self.at_work += gap;
            }
            if look.at_work || look.cpu > last_cpu {
                self.idle = Duration::ZERO;
            }
        }
        let used = look.cpu.saturating_sub(self.cpu);
        let is_idle = self.idle >= self.timeout;
        let limit = if is_idle || used.max(self.at_work) * IDLE_SHARE < self.lasted {
            self.timeout
        } else {
            self.timeout * COMPUTING_FACTOR
        };
        (self.lasted >= limit).then(|| WatchdogVerdict {
            name: "mute",
            evidence: format!(
                "raft has not run for {:.1} s, in which its thread used {:.2} s of CPU \
                 and was at work for {:.1} s",
                self.lasted.as_secs_f64(),
                used.as_secs_f64(),
                self.at_work.as_secs_f64()
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const TICK: Duration = Duration::from_millis(200);

    /// Takes samples as (time since the last one, answered, CPU time used since). Returns the time
    /// until the verdict.
    fn judge(looks: impl IntoIterator<Item = (Duration, bool, Duration)>) -> Option<Duration> {
        let begun = Instant::now();
        let mut silence = ResponseMonitor::new(TIMEOUT);
        let (mut at, mut cpu) = (begun, Duration::ZERO);
        for (gap, answered, used) in looks {
            at += gap;
            cpu += used;
            let at_work = false;
            let look = Sample {
                at,
                answered,
                cpu,
                at_work,
            };
            if silence.look(look).is_some() {
                return Some(at - begun);
            }
        }
        None
    }

    fn silent(ticks: usize, used: Duration) -> Vec<(Duration, bool, Duration)> {
        let answer = std::iter::once((TICK, true, Duration::ZERO));
        let rest = std::iter::repeat_n((TICK, false, used), ticks);
        answer.chain(rest).collect()
    }

    #[test]
    fn idle_raft_without_answer_is_stuck() {
        let fell = judge(silent(100, Duration::ZERO));
        assert_eq!(fell, Some(TICK + TIMEOUT));
    }

    #[test]
    fn busy_raft_gets_longer_timeout() {
        let fell = judge(silent(1000, TICK / 2));
        assert_eq!(fell, Some(TICK + TIMEOUT * 12));
    }

    #[test]
    fn raft_idle_after_work_is_stuck() {
        let busy = silent(5, TICK);
        let idle = std::iter::repeat_n((TICK, false, Duration::ZERO), 1000);
        let fell = judge(busy.into_iter().chain(idle)).unwrap();
        let expected = TICK * 6 + TIMEOUT;
        assert!(fell >= expected && fell <= expected + TICK, "{fell:?}");
    }

    #[test]
    fn verdict_describes_evidence() {
        let mut silence = ResponseMonitor::new(Duration::from_secs(1));
        let mut look = Sample {
            at: Instant::now(),
            answered: true,
            cpu: Duration::ZERO,
            at_work: false,
        };
        assert_eq!(silence.look(look), None);
        look.answered = false;
        look.at += Duration::from_secs(1);
        let verdict = silence.look(look).unwrap();
        assert_eq!(verdict.name, "mute");
        assert_eq!(
            verdict.evidence,
            "raft has not run for 1.0 s, in which its thread used 0.00 s of CPU and was \
             at work for 0.0 s"
        );
    }

    #[test]
    fn raft_waiting_for_disk_gets_longer_timeout() {
        let mut silence = ResponseMonitor::new(TIMEOUT);
        let begun = Instant::now();
        let fell = (0..1000).find(|tick| {
            let look = Sample {
                at: begun + TICK * *tick,
                answered: *tick == 0,
                cpu: Duration::ZERO,
                at_work: true,
            };
            silence.look(look).is_some()
        });
        assert_eq!(fell.map(|tick| TICK * tick), Some(TIMEOUT * 12));
    }

    proptest! {
        #[test]
        fn answering_raft_is_never_stuck(
            gaps in proptest::collection::vec((0_u64..=1000, 0_u64..=200, 1_usize..=4), 1..200)
        ) {
            // Up to four samples without an answer, each at most a second after the last, then one
            // with an answer.
            let looks = gaps.into_iter().flat_map(|(gap, cpu, silent)| {
                let gap = Duration::from_millis(gap);
                let cpu = Duration::from_millis(cpu);
                let quiet = std::iter::repeat_n((gap, false, cpu), silent);
                quiet.chain([(gap, true, cpu)])
            });
            prop_assert_eq!(judge(looks), None);
        }

        #[test]
        fn suspended_time_is_ignored(
            pauses in proptest::collection::vec(1001_u64..=100_000, 0..20),
            ticks in 1_usize..25,
        ) {
            let asleep = pauses.into_iter().map(|ms| {
                (Duration::from_millis(ms), false, Duration::ZERO)
            });
            let looks = silent(ticks - 1, Duration::ZERO).into_iter().chain(asleep);
            prop_assert_eq!(judge(looks), None);
        }

        #[test]
        fn silent_raft_always_gets_verdict(
            uses in proptest::collection::vec(0_u64..=200, 301)
        ) {
            let answer = std::iter::once((TICK, true, Duration::ZERO));
            let looks = uses.into_iter().map(|ms| (TICK, false, Duration::from_millis(ms)));
            let fell = judge(answer.chain(looks));
            prop_assert!(fell.is_some_and(|at| at >= TIMEOUT && at <= TICK + TIMEOUT * 12));
        }
    }
}
