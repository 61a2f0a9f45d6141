//! Counts the writes whose outcome has stayed unknown, and finds those that no fact explains.
//!
//! A client that has lost a reply asks the next leader. Its write stays unknown only in these
//! cases:
//!
//! | case | the fact that shows it |
//! |---|---|
//! | HTTP, or a cancellation | the kind of the client |
//! | a timeout | the error, or the time without a write |
//! | a disk that fails during the commit | the fault that ran |
//! | the leader has stayed, or lacks the receipt | the nodes' count of the answer "unknown" |
//!
//! The simulation checks that a node gives this answer only with a reason.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dqlite::Node;
use serde_json::Value;

use super::faults::{Fault, PastFault};

/// A client that gives up reports its first error, and not the timeout. No client gives up earlier.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// After this number of crashes of a leader, some answer must have told an outcome.
const TELLING_CRASHES: usize = 3;

/// A write with an unknown outcome.
#[derive(Clone, Debug)]
pub struct UnknownWrite {
    /// The call has not begun before this time.
    pub began: Duration,
    /// When the call has failed.
    pub ended: Duration,
    /// False for HTTP, and for a client that cancels its writes.
    pub client_asks: bool,
    /// True if the error is a timeout.
    pub is_timeout: bool,
    /// The client and its error.
    pub text: String,
}

/// The answers that the processes of the nodes have given.
#[derive(Debug, Default)]
pub struct AnswerLog {
    by_process: BTreeMap<(usize, Option<u32>), Answers>,
    /// True if a node has not told its counters. It may be slow, or an upstream node.
    is_incomplete: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Answers {
    committed: u64,
    absent: u64,
    unknown: u64,
}

/// The unknown outcomes of a run.
#[derive(Debug, Default)]
pub struct Verdict {
    by_reason: BTreeMap<&'static str, u64>,
    answers: Answers,
    /// True if the answers are incomplete, so that they can prove no violation.
    is_unchecked: bool,
    /// What a correct cluster and its clients do not do.
    pub violations: Vec<String>,
}

impl AnswerLog {
    /// Call this before each fault and at the end, because the counters end with their process.
    pub fn observe(&mut self, nodes: &[Node]) {
        for (index, node) in nodes.iter().enumerate() {
            let status = node.status(STATUS_TIMEOUT).unwrap_or_default();
            self.record((index, node.pid()), &status);
        }
    }

    fn record(&mut self, process: (usize, Option<u32>), status: &Value) {
        let count = |name: &str| status["answers"][name].as_u64();
        let [Some(committed), Some(absent), Some(unknown)] =
            ["committed", "absent", "unknown"].map(count)
        else {
            self.is_incomplete = true;
            return;
        };

        let answers = Answers {
            committed,
            absent,
            unknown,
        };
        self.by_process.insert(process, answers);
    }

    fn total(&self) -> Answers {
        let mut total = Answers::default();
        for answers in self.by_process.values() {
            total.committed += answers.committed;
            total.absent += answers.absent;
            total.unknown += answers.unknown;
        }
        total
    }
}

/// PURE. Compares the unknown outcomes with what has happened in their run.
pub fn judge(writes: &[UnknownWrite], faults: &[PastFault], log: &AnswerLog) -> Verdict {
    let mut verdict = Verdict {
        answers: log.total(),
        is_unchecked: log.is_incomplete,
        ..Verdict::default()
    };

    let mut others = Vec::new();
    for write in writes {
        let reason = reason_of(write, faults);
        *(verdict.by_reason.entry(reason.unwrap_or("other"))).or_default() += 1;
        if reason.is_none() {
            others.push(write);
        }
    }
    if verdict.is_unchecked {
        return verdict;
    }

    let answers = verdict.answers;
    if others.len() as u64 > answers.unknown {
        verdict.violations.push(format!(
            "unknown outcomes: {} writes have no reason, and the nodes have answered \"unknown\" \
             {} times; such as at {:.1} s: {}",
            others.len(),
            answers.unknown,
            others[0].ended.as_secs_f64(),
            others[0].text,
        ));
    }

    // Otherwise nodes that never know an outcome would explain everything.
    let is_crash = |it: &&PastFault| {
        it.hits_leader
            && matches!(
                it.fault,
                Fault::Kill | Fault::PowerLoss | Fault::FlippedBits
            )
    };
    let crashes = faults.iter().filter(is_crash).count();
    let has_told = answers.committed + answers.absent > 0;
    if crashes >= TELLING_CRASHES && answers.unknown >= crashes as u64 && !has_told {
        verdict.violations.push(format!(
            "unknown outcomes: each answer was \"unknown\" after {crashes} crashes of the leader"
        ));
    }
    verdict
}

/// Returns `None` if only the answer of a node can explain the outcome.
fn reason_of(write: &UnknownWrite, faults: &[PastFault]) -> Option<&'static str> {
    let meets_disk_fault = |past: &PastFault| {
        let fails_writes = matches!(past.fault, Fault::FullDisk | Fault::StallingDisk);
        fails_writes && past.from <= write.ended && write.began <= past.until
    };

    if !write.client_asks {
        Some("HTTP or cancelling")
    } else if write.is_timeout || write.ended.saturating_sub(write.began) >= SHORTEST_TIMEOUT {
        Some("timeout")
    } else if faults.iter().any(meets_disk_fault) {
        Some("disk")
    } else {
        None
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total: u64 = self.by_reason.values().sum();
        write!(f, "{total} unknown outcomes")?;
        for (reason, count) in &self.by_reason {
            write!(f, "; {reason}: {count}")?;
        }

        let Answers {
            committed,
            absent,
            unknown,
        } = self.answers;
        writeln!(
            f,
            "\nanswers of the nodes: {committed} committed, {absent} absent, {unknown} unknown"
        )?;

        if self.is_unchecked {
            writeln!(
                f,
                "these outcomes are NOT CHECKED: a node has not told its answers"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn write(began: u64, ended: u64) -> UnknownWrite {
        UnknownWrite {
            began: Duration::from_secs(began),
            ended: Duration::from_secs(ended),
            client_asks: true,
            is_timeout: false,
            text: "pool: connection lost".to_owned(),
        }
    }

    const fn past(fault: Fault) -> PastFault {
        PastFault {
            fault,
            hits_leader: true,
            from: Duration::from_secs(10),
            until: Duration::from_secs(14),
        }
    }

    fn status(committed: u64, unknown: u64) -> Value {
        json!({"answers": {"committed": committed, "absent": 0, "unknown": unknown}})
    }

    fn log(committed: u64, unknown: u64) -> AnswerLog {
        let mut log = AnswerLog::default();
        log.record((0, Some(1)), &status(committed, unknown));
        log
    }

    fn passes(writes: &[UnknownWrite], faults: &[PastFault], log: &AnswerLog) -> bool {
        judge(writes, faults, log).violations.is_empty()
    }

    #[test]
    fn unknown_outcome_after_a_kill_needs_the_answer_of_a_node() {
        let (writes, kill) = ([write(10, 11), write(10, 11)], [past(Fault::Kill)]);

        let verdict = judge(&writes, &kill, &log(5, 1));
        assert!(verdict.violations[0].ends_with("at 11.0 s: pool: connection lost"));
        assert!(
            verdict
                .to_string()
                .starts_with("2 unknown outcomes; other: 2")
        );
        assert!(passes(&writes, &kill, &log(5, 2)));
    }

    #[test]
    fn client_error_and_disk_explain_an_outcome_without_an_answer() {
        let (mut over_http, mut timed_out) = (write(10, 11), write(10, 11));
        (over_http.client_asks, timed_out.is_timeout) = (false, true);
        let explained = [over_http, timed_out, write(10, 20)];
        assert!(passes(&explained, &[past(Fault::Kill)], &log(0, 0)));

        let full_disk = [past(Fault::FullDisk)];
        assert!(passes(&[write(13, 15)], &full_disk, &log(0, 0)));
        assert!(!passes(&[write(15, 16)], &full_disk, &log(0, 0)));
        assert!(!passes(&[write(8, 9)], &full_disk, &log(0, 0)));
    }

    #[test]
    fn answers_of_each_process_count_once() {
        let mut log = log(1, 1);
        log.record((0, Some(1)), &status(1, 2));
        log.record((0, Some(2)), &status(0, 1));

        assert!(passes(&vec![write(1, 2); 3], &[], &log));
        assert!(!passes(&vec![write(1, 2); 4], &[], &log));
    }

    #[test]
    fn node_without_counters_may_have_answered() {
        let mut log = log(0, 0);
        assert!(!judge(&[], &[], &log).to_string().contains("NOT CHECKED"));
        log.record((1, Some(2)), &Value::Null);

        assert!(passes(&[write(1, 2)], &[], &log));
        assert!(judge(&[], &[], &log).to_string().contains("NOT CHECKED"));
    }

    #[test]
    fn nodes_that_never_know_an_outcome_explain_nothing() {
        let (writes, kills) = ([write(10, 11)], [past(Fault::Kill); TELLING_CRASHES]);

        assert!(!passes(&writes, &kills, &log(0, 9)));
        assert!(passes(&writes, &kills, &log(1, 9)));
        assert!(passes(&writes, &kills[1..], &log(0, 9)));
    }
}
