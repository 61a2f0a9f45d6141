//! Facts that take a request or a lock, refreshed every few seconds.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::admin::{NodeRef, NodeView};
use dqlite_control::State;
use dqlite_control::status::{self, Member, Node, Status, Traffic};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::time::sleep;

use super::databases::{Databases, Listing};
use super::local_reader;
use super::queues::{Queues, Round};
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::replica::Replica;
use dqlite_health::{
    Answer, Diagnosis, MemberHealth, Silence, SilenceKind, Survey, Surveyor, Verdict,
};

/// The pause between two surveys. It ends early if this node sees a change.
const INTERVAL: Duration = Duration::from_secs(5);
/// The alert of a failed job looks 15 minutes back, so even a slow count is repeated sooner.
const MAX_COUNT_PAUSE: Duration = Duration::from_mins(5);
const CHANGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// An older diagnosis is not shown. A survey takes less, even if all its requests time out.
const MAX_DIAGNOSIS_AGE: Duration = Duration::from_mins(1);

/// The last observations.
#[derive(Debug, Default)]
pub(super) struct Observations(Mutex<Facts>);

#[derive(Debug, Default)]
struct Facts {
    replica: Option<Arc<Replica>>,
    traffic: Option<Traffic>,
    databases: Option<Listing>,
    queues: Option<Vec<Value>>,
    unlisted_queues: Option<usize>,
    /// `None` until the jobs were counted.
    coordinated_databases: Option<Vec<String>>,
    members: HashMap<u64, Contact>,
    diagnosis: Option<(Diagnosis, Instant)>,
}

#[derive(Clone, Debug)]
struct Contact {
    /// The duration of the last request; `None` if there was no answer.
    latency: Option<Duration>,
    /// When the member last answered, or was first asked.
    answered: Instant,
    statistics: Map<String, Value>,
}

impl Observations {
    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        self.0.lock().replica.clone()
    }

    pub(super) fn set_traffic(&self, traffic: Traffic) {
        self.0.lock().traffic = Some(traffic);
    }

    /// Adds everything to the status document.
    pub(super) fn complete(&self, status: &mut Status) {
        let facts = self.0.lock();
        status.traffic.clone_from(&facts.traffic);
        status.queues.clone_from(&facts.queues);
        status.unlisted_queues = facts.unlisted_queues;
        if let Some(databases) = facts.databases.clone() {
            status.databases = Some(databases.first);
            status.database_count = Some(databases.count);
            status.oldest_backups = Some(databases.oldest_backups);
            status.unlisted_backups = Some(databases.unlisted_backups);
        }

        for member in &mut status.members {
            if let Some(contact) = facts.members.get(&member.id) {
                contact.add_to(member);
            }
        }

        let last = facts.diagnosis.as_ref();
        let last = last.filter(|(_, made)| made.elapsed() < MAX_DIAGNOSIS_AGE);
        status.diagnosis = Some(describe(&status.node, last.map(|(diagnosis, _)| diagnosis)));
    }

    fn set_queues(&self, round: Round) {
        let mut facts = self.0.lock();
        facts.queues = Some(round.listed);
        facts.unlisted_queues = Some(round.unlisted);
        facts.coordinated_databases = Some(round.coordinated_databases);
    }

    /// The databases whose jobs and leases the console lists.
    pub(super) fn coordinated_databases(&self) -> Option<Vec<String>> {
        self.0.lock().coordinated_databases.clone()
    }

    fn set_survey(&self, survey: &Survey, diagnosis: Diagnosis) {
        let mut facts = self.0.lock();
        let known = std::mem::take(&mut facts.members);
        let now = Instant::now();
        let contact = |member: &MemberHealth<'_>| {
            let latency = member.answer.as_ref().ok().map(|answer| answer.took);
            let before = known.get(&member.info.id).filter(|_| latency.is_none());
            let contact = Contact {
                latency,
                answered: before.map_or(now, |contact| contact.answered),
                statistics: member.statistics(),
            };
            (member.info.id, contact)
        };
        facts.members = MemberHealth::all(survey).iter().map(contact).collect();
        facts.diagnosis = Some((diagnosis, now));
    }
}

impl Contact {
    fn add_to(&self, member: &mut Member) {
        // The leader decides with its own observations.
        member.online.get_or_insert(self.latency.is_some());
        let silent = self.answered.elapsed().as_secs_f64();
        let known = member.last_contact_s;
        member.last_contact_s = Some(known.map_or(silent, |known| known.min(silent)));

        let latency = self.latency.map(|took| took.as_secs_f64() * 1000.0);
        member.statistics.clone_from(&self.statistics);
        member
            .statistics
            .insert("latency_ms".to_owned(), latency.into());
    }
}

/// The diagnosis in the status document. A node that takes no part yet, or no longer, tells its
/// own state as the verdict.
fn describe(node: &Node, last: Option<&Diagnosis>) -> status::Diagnosis {
    let (state, why) = (&*node.state, &*node.why);
    let (is_ready, is_leaderless) = (node.is(State::Ready), node.is(State::NoLeader));
    // The node may have lost its leader since the last survey.
    let last = last.filter(|last| is_ready || last.verdict != Verdict::Healthy);
    let (verdict, summary) = match last {
        _ if !is_ready && !is_leaderless => (state, why),
        Some(last) => (last.verdict.name(), &*last.advice),
        None if is_leaderless => (Verdict::NoLeader.name(), why),
        None => (Verdict::Unknown.name(), "the members were not asked yet"),
    };

    let advice = if verdict == Verdict::Healthy.name() {
        ""
    } else {
        summary
    };
    status::Diagnosis {
        verdict: verdict.to_owned(),
        summary: summary.to_owned(),
        advice: advice.to_owned(),
        can_commit: last.and_then(|last| last.can_commit),
        failure_tolerance: last.and_then(|last| last.failure_tolerance),
    }
}

/// Refreshes the observations until the node stops, or takes another id.
pub(super) async fn run(node: Arc<NodeContext>, observations: Arc<Observations>) {
    observations.0.lock().replica = Some(Arc::clone(&node.replica));
    let mut surveyor = Surveyor::new([&*node.config.address], |address, commit_timeout| {
        let node = Arc::clone(&node);
        async move { ask(&node, address, commit_timeout).await.map_err(silence) }
    });
    let own_view = || {
        (
            node.state.current(),
            node.state.leader(),
            node.state.members(),
        )
    };
    let mut databases = Databases::new(&node.replica.store);
    while is_current(&node) {
        let listing = databases.describe(&node.replica);
        observations.0.lock().databases = Some(listing);
        let seen = own_view();
        surveyor.remember(&seen.2);
        let (survey, diagnosis) = surveyor.examine().await;
        // What has just gone wrong is often over a moment later.
        let is_healthy = diagnosis.verdict == Verdict::Healthy;
        let due = Instant::now() + if is_healthy { INTERVAL } else { INTERVAL / 2 };
        observations.set_survey(&survey, diagnosis);
        loop {
            sleep(CHANGE_CHECK_INTERVAL).await;
            if Instant::now() >= due || own_view() != seen {
                break;
            }
        }
    }
}

/// Refreshes the statistics of the job queues for as long as [`run`] runs.
pub(super) async fn count_jobs(node: Arc<NodeContext>, observations: Arc<Observations>) {
    let mut queues = Queues::new(Arc::clone(&node.replica.store));
    while is_current(&node) {
        let count = move || (queues.count(), queues);
        let Some((round, counted)) = local_reader::on_thread(count).await else {
            // The system has no thread to spare. The counts went with the closure.
            queues = Queues::new(Arc::clone(&node.replica.store));
            sleep(INTERVAL).await;
            continue;
        };
        queues = counted;

        let pause = local_reader::pause_after(round.recount_time, INTERVAL);
        observations.set_queues(round);
        sleep(pause.min(MAX_COUNT_PAUSE)).await;
    }
}

/// Returns false once the node stops, or has taken another id.
pub(super) fn is_current(node: &NodeContext) -> bool {
    node.state.current() != State::Draining && node.state.id() == node.id
}

async fn ask(
    node: &NodeContext,
    address: String,
    commit_timeout: Duration,
) -> Result<Answer, PeerError> {
    let mut peer = if node.is_own(&address) {
        node.local.connect(ANSWER_TIMEOUT)?
    } else {
        PeerClient::connect(&node.security, &address, ANSWER_TIMEOUT).await?
    };
    let report = peer.status(commit_timeout).await?;
    let begun = Instant::now();
    let leader = peer.leader().await?;
    let took = begun.elapsed();
    let view = NodeView {
        leader: leader.map(|(id, address)| NodeRef { id, address }),
        members: peer.members().await?,
    };
    Ok(Answer {
        address: report
            .as_ref()
            .map_or(address, |it| it.node.address.clone()),
        view,
        metadata: None,
        took,
        report,
    })
}

fn silence(error: PeerError) -> Silence {
    let reason = error.to_string();
    let kind = match error {
        PeerError::Timeout(_) => SilenceKind::Unreached,
        PeerError::Io(error) => match error.kind() {
            ErrorKind::ConnectionRefused => SilenceKind::Down,
            ErrorKind::UnexpectedEof
            | ErrorKind::ConnectionReset
            | ErrorKind::BrokenPipe
            | ErrorKind::InvalidData
            | ErrorKind::Other => SilenceKind::Refusing,
            _ => SilenceKind::Unreached,
        },
        _ => SilenceKind::Refusing,
    };
    Silence { kind, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_health_does_not_hide_the_state_of_the_node() {
        let healthy = Diagnosis {
            verdict: Verdict::Healthy,
            advice: "it commits".to_owned(),
            can_commit: Some(true),
            failure_tolerance: Some(1),
        };
        for (state, last, verdict, advice, can_commit) in [
            ("ready", Some(&healthy), "healthy", "", Some(true)),
            ("no-leader", Some(&healthy), "no leader", "x", None),
            ("joining", Some(&healthy), "joining", "x", None),
            (
                "ready",
                None,
                "unknown",
                "the members were not asked yet",
                None,
            ),
        ] {
            let node = Node {
                state: state.to_owned(),
                why: "x".to_owned(),
                ..Node::default()
            };
            let found = describe(&node, last);
            assert_eq!(found.verdict, verdict);
            assert_eq!(found.advice, advice);
            assert_eq!(found.can_commit, can_commit);
        }
    }
}
