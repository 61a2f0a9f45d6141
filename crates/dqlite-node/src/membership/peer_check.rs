//! Asks the peers of this node for their reports, and sets its [`Standing`] by them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::State;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::config::address::canonical;
use crate::node_context::NodeContext;
use crate::peer::ClusterTopology;
use crate::peer::affiliation::Standing;
use crate::peer::client::PeerClient;
use crate::peer::comparison::{Comparison, Own, compare, diverged_leader, leader_ahead};
use crate::peer::leader_search::REQUEST_TIMEOUT;
use crate::peer::report::Report;
use crate::storage::diverged_data;

/// The time between two rounds while something is in doubt, and otherwise.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(10);
/// A member that has started behind its leader gets its first entries within this time.
const FIRST_ENTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the node turns out to be an old copy.
pub(crate) async fn run(node: Arc<NodeContext>, mut topologies: watch::Receiver<ClusterTopology>) {
    let mut check = PeerCheck {
        node: &node,
        reports: BTreeMap::new(),
        warned: BTreeSet::new(),
        first_log_end: node.own().log.end,
        behind_since: None,
    };
    let (affiliation, mut due) = (&node.replica.affiliation, Instant::now());
    while !matches!(affiliation.standing(), Standing::OldCopy(_)) {
        let (own, callers) = (node.own(), affiliation.take_callers());
        let rivals = node.replica.raft.rivals();
        let has_doubts = !affiliation.is_sound()
            || own.report.members.iter().any(|it| rivals.contains(&it.id))
            || check.behind_since.is_some()
            || own.leads() && lists_strangers(&own);
        if has_doubts || !callers.is_empty() || Instant::now() >= due {
            check.round(&own, callers).await;
            due = Instant::now() + LONG_INTERVAL;
        }
        // A new leader asks at once.
        let leads =
            |topology: &ClusterTopology| topology.leader.as_ref().is_some_and(|it| it.0 == node.id);
        let was_elected = own.has_majority || leads(&topologies.borrow());
        let elected = topologies.wait_for(|topology| !was_elected && leads(topology));
        if timeout(SHORT_INTERVAL, elected)
            .await
            .is_ok_and(|it| it.is_ok())
        {
            due = Instant::now();
        }
    }
}

/// Returns true if the option `cluster` names a node that is no member.
fn lists_strangers(own: &Own) -> bool {
    let mut listed = own.listed.iter();
    listed.any(|address| own.report.member_at(address).is_none())
}

struct PeerCheck<'a> {
    node: &'a NodeContext,
    /// The last answer at each address.
    reports: BTreeMap<String, Report>,
    /// The warnings of the last round.
    warned: BTreeSet<(&'static str, String)>,
    /// The end of the log at the start of the node.
    first_log_end: u64,
    /// Since when the log has this end although the leader is ahead.
    behind_since: Option<Instant>,
}

impl PeerCheck<'_> {
    async fn round(&mut self, own: &Own, mut addresses: BTreeSet<String>) {
        let affiliation = &self.node.replica.affiliation;
        // A node that stands apart must not begin to serve because its rivals restart.
        if affiliation.is_sound() {
            self.reports.clear();
        }
        let members = own.report.members.iter().map(|member| &member.address);
        let known = members.chain(&own.listed).chain(self.reports.keys());
        addresses.extend(known.map(|address| canonical(address)));
        addresses.retain(|address| !self.node.is_own(address));
        let answers = ask(self.node, addresses).await;
        let own = self.node.own();

        // Only the answers of this round count, because an earlier leader may be gone.
        let present: Vec<_> = answers.iter().map(|(_, report)| report.clone()).collect();
        if let Some(leader) = diverged_leader(&own, &present, &self.node.replica.raft.rivals()) {
            self.give_way(leader).await;
        }

        self.reports.extend(answers);
        let comparison = compare(&own, &self.reports);
        let stuck = self.stuck(&own);
        self.warn(&own, &comparison, stuck.as_deref());
        affiliation.set_standing(match (comparison.standing, stuck) {
            (Standing::Sound, Some(why)) => Standing::Apart(why),
            (standing, _) => standing,
        });
    }

    /// Lets the watchdog restart the node, whose next start sets the data aside.
    async fn give_way(&self, leader: &str) {
        let dir = Arc::clone(&self.node.dir);
        let marked = spawn_blocking(move || diverged_data::mark(dir.path())).await;

        match marked.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(()) => {
                let signals = &self.node.replica.signals;
                signals.diverged_from.get_or_init(|| leader.to_owned());
            }
            // Raft keeps the entries meanwhile, and the next round tries again.
            Err(reason) => tracing::error!("mark the data directory as diverged: {reason}"),
        }
    }

    /// Tells if this node gets no entries. An upstream or earlier leader never sends again what a
    /// member has confirmed, so the old copy of its follower stays behind.
    fn stuck(&mut self, own: &Own) -> Option<String> {
        let fetches_snapshot = self.node.state.current() == State::Joining;
        let end = own.log.end;
        let stands_still = end > 0 && end == self.first_log_end && !fetches_snapshot;
        let leader = leader_ahead(own, &self.reports).filter(|_| stands_still);
        self.behind_since = leader.map(|_| self.behind_since.unwrap_or_else(Instant::now));
        let leader = leader?;
        (self.behind_since?.elapsed() >= FIRST_ENTRY_TIMEOUT).then(|| {
            format!(
                "this node is behind the leader {leader}, and its log has ended at entry {end} \
                 since its start; check that its disk has room, and that the leader can reach it; \
                 if its machine was restored, stop it, move its directory aside, and start it again"
            )
        })
    }

    /// Warns of each finding once.
    fn warn(&mut self, own: &Own, comparison: &Comparison, stuck: Option<&str>) {
        let mut warnings: BTreeSet<_> = self.misdirected(own).collect();
        warnings.extend(self.other_extensions(own));
        warnings.extend(stuck.map(|why| ("old_copy", why.to_owned())));
        match &comparison.standing {
            Standing::OldCopy(why) => warnings.extend([("old_copy", why.clone())]),
            Standing::Apart(why) => warnings.extend([("other_cluster", why.clone())]),
            Standing::Sound | Standing::Unchecked => {
                let rivals = comparison.rivals.iter().cloned();
                warnings.extend(rivals.map(|why| ("other_cluster", why)));
            }
        }
        for (code, text) in warnings.difference(&self.warned) {
            self.node.state.warn(code, text.clone());
        }
        self.warned = warnings;
    }

    /// The members on which a statement that needs an extension would have another result.
    fn other_extensions(&self, own: &Own) -> impl Iterator<Item = (&'static str, String)> {
        let ours = &own.report.extensions;
        let differs = move |(address, report): &(&String, &Report)| {
            own.report.member_at(address).is_some() && report.extensions != *ours
        };
        self.reports
            .iter()
            .filter(differs)
            .map(move |(address, report)| {
                let text = format!(
                    "the member {address} has the extensions [{}], and this node has [{}]; a \
                 statement fails on a node that lacks one that it needs: give all nodes the same \
                 option `extensions`",
                    report.extensions.join(", "),
                    ours.join(", ")
                );
                ("other_extensions", text)
            })
    }

    /// The members at whose address another node answers.
    fn misdirected(&self, own: &Own) -> impl Iterator<Item = (&'static str, String)> {
        self.reports.iter().filter_map(|(dialled, report)| {
            let other = own
                .report
                .member_at(dialled)
                .and(report.other_address(dialled))?;
            let text = format!(
                "the address of the member {dialled} leads to the node {other}, which refuses its \
                 messages; check DNS and bind_address"
            );
            Some(("wrong_recipient", text))
        })
    }
}

/// Asks all at the same time, and returns the answers.
async fn ask(node: &NodeContext, addresses: BTreeSet<String>) -> Vec<(String, Report)> {
    let mut tasks = JoinSet::new();
    for address in addresses {
        let security = node.security.clone();
        tasks.spawn(timeout(REQUEST_TIMEOUT, async move {
            let peer = PeerClient::connect(&security, &address, REQUEST_TIMEOUT).await;
            let report = Report::ask(&mut peer.ok()?).await;
            Some((address, report.ok()?))
        }));
    }
    let answers = tasks.join_all().await;
    answers.into_iter().flatten().flatten().collect()
}
