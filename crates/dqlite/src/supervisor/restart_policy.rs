//! Decides whether and when a node process that has ended is started again.
//!
//! The delay doubles from 0.1 s to 5 s, ±20 %. It starts again at 0.1 s after a process that ran
//! for a minute, and after one that was killed from outside. The node stays down after an error
//! that a restart cannot fix, and after too many crashes. Kills from outside do not count as
//! crashes: a lack of memory passes, and the node must then return.

use std::fmt;
use std::time::{Duration, Instant};

use dqlite_control::options::RestartPolicy;
use dqlite_control::{Stage, exit};
use nix::sys::signal::Signal;

use super::sharing::Termination;
use crate::checked_options::Owner;
use crate::node_state::RunResult;

const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);
const JITTER: f64 = 0.2;
/// The node stays down after more crashes than this within [`CRASH_WINDOW`].
const MAX_CRASHES: usize = 5;
const CRASH_WINDOW: Duration = Duration::from_mins(1);
/// Begins the reason to stay down after too many crashes.
const CRASH_LOOP: &str = "crash loop";
/// A process that ran for this long had started successfully.
const STARTED_AFTER: Duration = Duration::from_millis(500);
/// A process that ran for this long was healthy, so earlier crashes no longer count.
const HEALTHY_AFTER: Duration = Duration::from_mins(1);

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    /// It exited with this status.
    Status(i32),
    /// This signal ended it.
    Signal(i32),
    /// It was killed because it sent no sign of life.
    Unresponsive,
    /// Unknown, because another part of the application has read its exit status.
    Unknown,
}

impl ProcessExit {
    /// Returns true if the process did not end on purpose, so that a restart may help.
    pub(crate) const fn is_crash(self) -> bool {
        match self {
            Self::Signal(_) | Self::Unresponsive | Self::Unknown => true,
            Self::Status(status) => {
                matches!(status, exit::DISK_FULL | exit::BUG | exit::WATCHDOG)
            }
        }
    }
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "exit status {status}"),
            Self::Signal(signal) => match Signal::try_from(*signal) {
                Ok(name) => write!(f, "killed by {name}"),
                Err(_) => write!(f, "killed by signal {signal}"),
            },
            Self::Unresponsive => f.write_str("killed: no sign of life"),
            Self::Unknown => {
                f.write_str("exit status unknown: another part of the application has read it")
            }
        }
    }
}

/// The run of a process that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessRun {
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    pub(crate) exit: ProcessExit,
    /// True if it was killed from outside.
    pub(crate) was_killed: bool,
}

/// The decision after a process has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestartDecision {
    /// Start it again after this delay.
    RestartAfter(Duration),
    /// Stay down for this reason.
    GiveUp(String),
}

/// Decides what to do after the last run in `history` (oldest first). `jitter` is a random number
/// from -1 to 1.
pub(crate) fn decide(
    history: &[ProcessRun],
    policy: RestartPolicy,
    jitter: f64,
) -> RestartDecision {
    let Some(last) = history.last() else {
        return RestartDecision::RestartAfter(Duration::ZERO);
    };
    if !last.exit.is_crash() {
        return RestartDecision::GiveUp(last.exit.to_string());
    }
    if policy == RestartPolicy::Never {
        return RestartDecision::GiveUp(format!("{}; restart is \"never\"", last.exit));
    }
    let crashes = crashes_since_healthy(history);
    let recent = crashes
        .iter()
        .filter(|run| last.ended.duration_since(run.ended) < CRASH_WINDOW)
        .filter(|run| !run.was_killed)
        .count();
    if recent > MAX_CRASHES {
        let window = CRASH_WINDOW.as_secs_f64();
        let text = format!(
            "{CRASH_LOOP}: {recent} crashes in {window} s, the last: {}",
            last.exit
        );
        return RestartDecision::GiveUp(text);
    }
    let had_started = last.ended.duration_since(last.started) >= STARTED_AFTER;
    let doublings = if last.was_killed && had_started {
        1
    } else {
        crashes.len()
    };
    RestartDecision::RestartAfter(delay(doublings, jitter))
}

/// Decides whether a worker brings its shared node back, after the supervisor has reported `end`.
/// `has_served` is false during the worker's own start.
pub(crate) fn should_revive(
    (end, termination): (&RunResult, Option<Termination>),
    has_served: bool,
    owner: Owner,
    policy: RestartPolicy,
) -> bool {
    let is_embedded = owner == Owner::Embedding;
    match end {
        _ if policy == RestartPolicy::Never => false,
        RunResult::Stopped(_) if has_left(end) => false,
        RunResult::Stopped(_) => is_embedded || termination.is_some_and(|it| !it.is_for_all),

        // No further start changes what the cluster thinks of this directory.
        RunResult::Failed(failure) if matches!(failure.stage, Stage::Removed | Stage::Identity) => {
            false
        }
        // Nor does one repair the only copy, and it could take the directory from `dqlite recover`.
        RunResult::Failed(failure) if failure.needs_recovery => false,
        RunResult::Failed(failure) => has_served && (is_embedded || failure.was_killed),
    }
}

/// Returns true if the node has stopped because it has left its cluster.
pub(crate) fn has_left(end: &RunResult) -> bool {
    end.text() == ProcessExit::Status(exit::REMOVED).to_string()
}

/// Returns true if the reason to stay down is too many crashes.
pub(crate) fn is_crash_loop(reason: &str) -> bool {
    reason.starts_with(CRASH_LOOP)
}

/// Removes the runs that no longer influence a decision.
pub(crate) fn remove_old_runs(history: &mut Vec<ProcessRun>) {
    let kept = crashes_since_healthy(history).len();
    history.drain(..history.len() - kept);
}

/// Returns the last run and the unhealthy ones immediately before it.
fn crashes_since_healthy(history: &[ProcessRun]) -> &[ProcessRun] {
    let healthy = |run: &ProcessRun| run.ended.duration_since(run.started) >= HEALTHY_AFTER;
    let from = history.iter().rposition(healthy).unwrap_or(0);
    history.get(from..).unwrap_or_default()
}

fn delay(crashes: usize, jitter: f64) -> Duration {
    let doublings = u32::try_from(crashes.saturating_sub(1))
        .unwrap_or(u32::MAX)
        .min(16);
    let base = MIN_DELAY.saturating_mul(1 << doublings).min(MAX_DELAY);
    base.mul_f64(1.0 + JITTER * jitter.clamp(-1.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns runs one after another, given as duration in seconds and exit.
    fn runs(of: &[(u64, ProcessExit)]) -> Vec<ProcessRun> {
        let mut now = Instant::now();
        let mut run = |seconds: u64, exit| {
            let started = now;
            now += Duration::from_secs(seconds);
            ProcessRun {
                started,
                ended: now,
                exit,
                was_killed: exit == ProcessExit::Signal(9),
            }
        };
        of.iter()
            .map(|(seconds, exit)| run(*seconds, *exit))
            .collect()
    }

    fn delay_ms(of: &[(u64, ProcessExit)]) -> u128 {
        match decide(&runs(of), RestartPolicy::OnCrash, 0.0) {
            RestartDecision::RestartAfter(delay) => delay.as_millis(),
            RestartDecision::GiveUp(reason) => panic!("stays down: {reason}"),
        }
    }

    fn reason_to_stay_down(of: &[(u64, ProcessExit)]) -> String {
        match decide(&runs(of), RestartPolicy::OnCrash, 0.0) {
            RestartDecision::RestartAfter(delay) => panic!("restarts after {delay:?}"),
            RestartDecision::GiveUp(reason) => reason,
        }
    }

    const CRASHED: ProcessExit = ProcessExit::Signal(6);

    #[test]
    fn killed_process_restarts_immediately() {
        let killed = (1, ProcessExit::Signal(9));
        assert_eq!(delay_ms(&[killed]), 100);
        assert_eq!(delay_ms(&[killed; 5]), 100);
        assert_eq!(delay_ms(&[(1, CRASHED), (1, CRASHED), killed]), 100);
        assert_eq!(delay_ms(&[(1, CRASHED), killed, (1, CRASHED)]), 400);
        // Killed during its start, perhaps because it needs too much memory.
        assert_eq!(delay_ms(&[(0, ProcessExit::Signal(9)); 3]), 400);
    }

    #[test]
    fn kills_do_not_use_up_the_limit() {
        let kills = [(1, ProcessExit::Signal(9)); 50];
        assert_eq!(delay_ms(&kills), 100);
    }

    #[test]
    fn embedded_node_returns_unless_it_has_left_or_has_never_started() {
        let stopped = |status| {
            RunResult::Stopped(crate::Stopped {
                ending: ProcessExit::Status(status).to_string(),
                ..crate::Stopped::default()
            })
        };
        let failed = |stage| RunResult::failed(stage, String::new());

        let only_copy_is_damaged = crate::node_state::NodeFailure {
            needs_recovery: true,
            ..crate::node_state::NodeFailure::new(Stage::DataDir, String::new())
        };
        for (end, has_served, revives) in [
            (stopped(exit::CLEAN), true, true),
            (stopped(exit::REMOVED), true, false),
            (failed(Stage::Bind), true, true),
            (failed(Stage::Bind), false, false),
            (failed(Stage::Removed), true, false),
            (failed(Stage::DataDir), true, true),
            (RunResult::Failed(only_copy_is_damaged), true, false),
        ] {
            let by = |owner| should_revive((&end, None), has_served, owner, RestartPolicy::OnCrash);
            assert_eq!(
                (by(Owner::Embedding), by(Owner::Program)),
                (revives, false),
                "{end:?}"
            );
        }
    }

    #[test]
    fn delay_doubles_after_each_crash() {
        assert_eq!(delay_ms(&[(1, CRASHED)]), 100);
        assert_eq!(delay_ms(&[(1, CRASHED); 2]), 200);
        assert_eq!(delay_ms(&[(1, CRASHED); 5]), 1600);
    }

    #[test]
    fn delay_is_limited_to_five_seconds() {
        assert_eq!(delay_ms(&[(20, CRASHED); 9]), 5000);
        assert_eq!(delay_ms(&[(59, CRASHED); 40]), 5000);
    }

    #[test]
    fn healthy_run_resets_delay() {
        assert_eq!(delay_ms(&[(1, CRASHED), (1, CRASHED), (60, CRASHED)]), 100);
        assert_eq!(delay_ms(&[(1, CRASHED), (60, CRASHED), (1, CRASHED)]), 200);
    }

    #[test]
    fn jitter_is_twenty_percent() {
        let history = runs(&[(1, CRASHED)]);
        let at = |jitter| decide(&history, RestartPolicy::OnCrash, jitter);
        assert_eq!(
            at(1.0),
            RestartDecision::RestartAfter(Duration::from_millis(120))
        );
        assert_eq!(
            at(-1.0),
            RestartDecision::RestartAfter(Duration::from_millis(80))
        );
        assert_eq!(at(7.0), at(1.0));
    }

    #[test]
    fn too_many_crashes_stop_restarts() {
        assert_eq!(delay_ms(&[(1, CRASHED); 5]), 1600);
        let text = reason_to_stay_down(&[(1, CRASHED); 6]);
        assert_eq!(
            text,
            "crash loop: 6 crashes in 60 s, the last: killed by SIGABRT"
        );
    }

    #[test]
    fn permanent_errors_are_not_restarted() {
        for status in [exit::DISK_FULL, exit::BUG, exit::WATCHDOG] {
            assert_eq!(
                delay_ms(&[(1, ProcessExit::Status(status))]),
                100,
                "{status}"
            );
        }
        for exit in [
            ProcessExit::Unresponsive,
            ProcessExit::Unknown,
            ProcessExit::Signal(6),
        ] {
            assert_eq!(delay_ms(&[(1, exit)]), 100, "{exit}");
        }
        for status in (exit::CONFIG..=exit::TLS).chain([0, 1, 2, 101, 127]) {
            let text = reason_to_stay_down(&[(1, ProcessExit::Status(status))]);
            assert_eq!(text, format!("exit status {status}"));
        }
    }

    #[test]
    fn restart_never_is_respected() {
        let decision = decide(&runs(&[(100, CRASHED)]), RestartPolicy::Never, 0.0);
        let RestartDecision::GiveUp(text) = decision else {
            panic!("restarted");
        };
        assert_eq!(text, "killed by SIGABRT; restart is \"never\"");
    }

    #[test]
    fn old_runs_do_not_influence_decision() {
        let mut history = Vec::new();
        let exits = [
            (1, CRASHED),
            (70, CRASHED),
            (3, ProcessExit::Unresponsive),
            (80, CRASHED),
            (2, CRASHED),
        ];
        for run in runs(&exits.repeat(4)) {
            let mut all = history.clone();
            all.push(run);
            history.push(run);
            remove_old_runs(&mut history);
            assert!(history.len() <= 3);
            assert_eq!(
                decide(&all, RestartPolicy::OnCrash, 0.0),
                decide(&history, RestartPolicy::OnCrash, 0.0)
            );
        }
    }
}
