//! The statistics of one member, and what is wrong with it. PURE.

use std::fmt;

use dqlite_control::State;
use dqlite_control::status::{Process, Raft, Status};
use dqlite_proto::{NodeInfo, Role};
use serde_json::{Map, Value, json};

use super::survey::{Answer, Silence, SilenceKind, Survey};

/// A problem names no more databases than these. The status of the node has the others.
const MAX_DAMAGED_NAMES: usize = 5;

/// One member in a survey. A value is `None` if it is unknown.
#[derive(Clone, Debug)]
pub struct MemberHealth<'s> {
    /// Its id, address and role.
    pub info: &'s NodeInfo,
    /// Its answer.
    pub answer: Result<&'s Answer, Silence>,
    /// True for the leader.
    pub leads: bool,
    survey: &'s Survey,
}

/// What is wrong with a member. It is displayed as the rest of a sentence about it.
#[derive(Clone, Debug)]
pub struct Problem {
    /// A few words that stay the same while the problem lasts.
    pub name: String,
    /// Reasons, numbers and advice; may be empty.
    pub detail: String,
}

impl<'s> MemberHealth<'s> {
    /// All members, voters first.
    pub fn all(survey: &'s Survey) -> Vec<Self> {
        let leader = survey.leader();
        let member = |info: &'s NodeInfo| Self {
            info,
            answer: survey.answer(&info.address),
            leads: leader.is_some_and(|leader| leader.is_at(&info.address)),
            survey,
        };
        survey.members.iter().map(member).collect()
    }

    /// The last entry of the log on its disk.
    pub fn position(&self) -> Option<u64> {
        Some(self.report()?.raft?.stored)
    }

    /// How many of the leader's entries it lacks. A spare gets none, so it has no lag.
    pub fn lag(&self) -> Option<u64> {
        let leader = self.survey.leader()?;
        let goal = match self.survey.commit() {
            Some(commit) => commit.index,
            None => leader.raft()?.committed,
        };
        let is_foreign = self.answer.as_ref().ok()?.has_other_cluster_id(leader);
        let follows = self.info.role != Role::Spare && !self.is_stranger() && !is_foreign;
        Some(goal.saturating_sub(self.position().filter(|_| follows)?))
    }

    /// `ok`, or what is wrong with its disk in one word.
    pub fn disk_state(&self) -> Option<&'s str> {
        Some(&self.report()?.disk_health()?.state)
    }

    /// The free space on its disk.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        self.report()?.disk_usage()?.free_bytes
    }

    /// Its resident memory.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.report()?.process.rss
    }

    /// The memory that it may use; also `None` if it has no limit.
    pub fn memory_limit_bytes(&self) -> Option<u64> {
        self.report()?.process.memory_limit
    }

    /// Its part of the reads that the members have answered since their starts, from 0 to 1.
    pub fn read_share(&self) -> Option<f64> {
        let own = self.reads()?;
        let all = Self::all(self.survey)
            .into_iter()
            .filter_map(|it| it.reads());
        Some(ratio(own, all.fold(0, u64::saturating_add)).unwrap_or(0.0))
    }

    /// How long its reads at the level `fresh` have waited for the leader, on average.
    pub fn read_wait_ms(&self) -> Option<f64> {
        let reads = self.report()?.reads.as_ref()?;
        Some(ratio(reads.wait_us, reads.waits)? / 1e3)
    }

    /// Whether the member answers fresh reads without asking the leader.
    pub fn has_read_permit(&self) -> Option<bool> {
        Some(self.report()?.reads.as_ref()?.has_permit)
    }

    /// The mean time of the waits of its commits for holders of read permits, while it has led.
    pub fn commit_wait_ms(&self) -> Option<f64> {
        let reads = self.report()?.reads.as_ref()?;
        Some(ratio(reads.commit_wait_us, reads.commit_waits)? / 1e3)
    }

    fn reads(&self) -> Option<u64> {
        let reads = self.report()?.reads.as_ref()?;
        let on_any_node = reads.local.saturating_add(reads.fresh);
        Some(reads.leader.saturating_add(on_any_node))
    }

    /// The version of its executable.
    pub fn version(&self) -> Option<&'s str> {
        Some(&self.report()?.node.version)
    }

    /// The id that tells builds of one version apart.
    pub fn build(&self) -> Option<&'s str> {
        Some(&self.report()?.node.build)
    }

    /// The statistics as fields of a member in JSON. What is unknown is null.
    pub fn statistics(&self) -> Map<String, Value> {
        let report = self.report();
        let memory = |it: Process| json!({ "rss": it.rss, "limit": it.memory_limit });
        let raft = |it: Raft| {
            json!({
                "term": it.term,
                "committed": it.committed,
                "applied": it.applied,
                "stored": it.stored,
            })
        };
        let disk = report.filter(|it| it.disk.is_some()).map(|it| {
            json!({
                "state": self.disk_state(),
                "detail": it.disk_health().and_then(|disk| disk.detail.as_ref()),
                "free_bytes": self.disk_free_bytes(),
            })
        });

        let statistics = [
            ("state", json!(report.map(|report| &report.node.state))),
            ("version", json!(self.version())),
            ("build", json!(self.build())),
            ("position", json!(self.position())),
            ("lag", json!(self.lag())),
            ("raft", json!(report.and_then(|it| it.raft).map(raft))),
            ("disk", json!(disk)),
            ("memory", json!(report.map(|it| memory(it.process)))),
            ("read_share", json!(self.read_share())),
            ("read_wait_ms", json!(self.read_wait_ms())),
            ("has_read_permit", json!(self.has_read_permit())),
            ("commit_wait_ms", json!(self.commit_wait_ms())),
            ("problem", json!(self.problem().map(|it| it.to_string()))),
        ];
        let named = |(name, value): (&str, Value)| (name.to_owned(), value);
        statistics.into_iter().map(named).collect()
    }

    /// What is wrong with this member, or with the work that it does as the leader.
    pub fn problem(&self) -> Option<Problem> {
        self.redundancy_problem()
            .or_else(|| divergence_problem(self.report()?))
            .or_else(|| memory_problem(self.report()?))
            .or_else(|| work_problem(self.report()?))
    }

    /// Why the cluster cannot count on this member. A member at its memory limit, with blocked
    /// writers or with a failing archive still votes and stores.
    pub(super) fn redundancy_problem(&self) -> Option<Problem> {
        let answer = match &self.answer {
            Ok(answer) => answer,
            Err(silence) => return Some(silence_problem(silence)),
        };
        if self.is_stranger() {
            let detail = "the node at this address has to join again";
            return Some(Problem::new("has lost its data", detail));
        }
        if answer.leads() && !self.leads {
            return Some(Problem::new("claims to lead, too", ""));
        }
        let report = answer.report.as_ref()?;
        disk_problem(report)
            .or_else(|| state_problem(report))
            .or_else(|| self.lag_problem())
            .or_else(|| damage_problem(report))
    }

    /// Returns true if the node at its address is not this member, as after the loss of a disk.
    pub(super) fn is_stranger(&self) -> bool {
        let Ok(answer) = self.answer else {
            return false;
        };
        match &answer.report {
            Some(report) => report.raft.is_none() || report.node.id != self.info.id,
            None => self.info.role == Role::Voter && answer.view.members.is_empty(),
        }
    }

    pub(super) fn silence(&self) -> Option<SilenceKind> {
        self.answer.as_ref().err().map(|silence| silence.kind)
    }

    pub(super) fn report(&self) -> Option<&'s Status> {
        self.answer.as_ref().ok()?.report.as_ref()
    }

    /// Without an attempt to commit, the member was not given time for the entries that it lacks.
    fn lag_problem(&self) -> Option<Problem> {
        self.survey.commit()?;
        let entries = match self.lag()? {
            0 => return None,
            1 => "1 entry".to_owned(),
            lag => format!("{lag} entries"),
        };
        let detail = format!("it lacks {entries}. Check its disk, and that the leader reaches it");
        Some(Problem::new("is behind", detail))
    }
}

impl Problem {
    fn new(name: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            detail: detail.into(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.detail.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.name, self.detail)
    }
}

#[expect(clippy::cast_precision_loss, reason = "people read a few digits")]
fn ratio(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

fn silence_problem(Silence { kind, reason }: &Silence) -> Problem {
    let name = "does not answer";
    match kind {
        SilenceKind::Down => Problem::new(name, "start it, or replace it"),
        SilenceKind::Refusing => Problem::new("refuses this connection", reason),
        SilenceKind::Unreached => {
            Problem::new(name, format!("{reason}. Check its machine and the network"))
        }
    }
}

fn disk_problem(report: &Status) -> Option<Problem> {
    let disk = report.disk_health().filter(|disk| !disk.is_ok())?;
    let state = &disk.state;
    let detail = disk.detail.as_deref().unwrap_or_default();
    // The words before a colon repeat the state.
    let detail = detail.split_once(": ").map_or(detail, |(_, rest)| rest);
    Some(Problem::new(format!("has a {state} disk"), detail))
}

fn damage_problem(report: &Status) -> Option<Problem> {
    let disk = report.disk_health().filter(|disk| disk.damaged_count > 0)?;

    let shown = disk.damaged.iter().take(MAX_DAMAGED_NAMES);
    let mut names: Vec<String> = shown.map(|name| format!("{name:?}")).collect();
    if names.len() < disk.damaged_count {
        names.push(format!("{} in all", disk.damaged_count));
    }

    let detail = format!(
        "{}. Check its disk; if no other member supplies the pages, save the other rows with \
         `dqlite backup --salvage`, and then drop and restore each",
        names.join(", ")
    );
    Some(Problem::new("has damaged databases", detail))
}

fn divergence_problem(report: &Status) -> Option<Problem> {
    let folder = report.disk_usage()?.diverged.first()?;
    let detail = format!(
        "a machine was probably restored from an image. The member's former data is in the folder \
         {folder} of its data directory. To read it, copy that folder to COPY, run `dqlite recover \
         COPY --apply` and `dqlite serve --data-dir COPY --address 127.0.0.1:9009`, and connect to \
         that address. Then remove the folder"
    );
    Some(Problem::new(
        "may have committed writes that the cluster has lost",
        detail,
    ))
}

fn state_problem(report: &Status) -> Option<Problem> {
    let node = &report.node;
    (!node.is(State::Ready))
        .then(|| Problem::new(format!("is in the state {}", node.state), &node.why))
}

fn memory_problem(report: &Status) -> Option<Problem> {
    let (used, limit) = (report.process.rss?, report.process.memory_limit?);
    (used >= limit).then(|| Problem::new("is at its memory limit", "raise it, or delete data"))
}

fn work_problem(report: &Status) -> Option<Problem> {
    if report
        .disk_health()
        .is_some_and(|disk| disk.growth_bytes == Some(0))
    {
        let detail = "its disk has only its reserve left. Free some space, or delete data";
        return Some(Problem::new("has no room for more data", detail));
    }
    if let Some(blocked) = report.blocked.first() {
        return Some(Problem::new("has blocked writers", &blocked.text));
    }
    if let Some(error) = &report.archive_error {
        return Some(Problem::new("has a failing archive", error));
    }
    let detail = "wait for its first upload";
    report
        .archive_pending
        .then(|| Problem::new("has not written the archive yet", detail))
}
