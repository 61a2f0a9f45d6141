//! Membership of this node in its cluster. The loop in this file joins the cluster, keeps the known
//! members up to date, and assigns roles while the node leads.

pub(crate) mod adjust_roles;
pub(crate) mod archive_sync;
pub mod bootstrap;
pub(crate) mod cluster_record;
pub(crate) mod directory_sync;
pub(crate) mod discovery;
pub(crate) mod disk_handover;
pub(crate) mod explain;
pub(crate) mod handover;
pub mod join;
pub(crate) mod leader_watch;
pub mod leave;
pub(crate) mod member_certificates;
mod member_file;
pub(crate) mod member_health;
pub(crate) mod member_versions;
pub(crate) mod peer_check;
pub(crate) mod replace_self;
pub(crate) mod revocation_sync;
mod role_change;
pub mod roles;
pub(crate) mod vacancy;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::{Missing, State};
use dqlite_proto::{NodeInfo, Request};
use tokio::sync::watch;

use self::adjust_roles::Promotion;
use self::discovery::RetryDelay;
use self::join::JoinStep;
use self::member_file::MemberFile;
use self::member_health::MemberProbes;
use self::role_change::ChangeOutcome;
use self::vacancy::Vacancy;
use crate::config::address::canonical;
use crate::error::HostError;
use crate::node_context::NodeContext;
use crate::peer::ClusterTopology;
use crate::peer::affiliation::Standing;
use crate::peer::client::PeerError;
use crate::peer::leader_search::{LeaderClient, REQUEST_TIMEOUT};

/// Timeout of a change that does not wait for a node to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A promotion waits until the new voter has caught up.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A node stays ready without a leader for this many election timeouts.
pub(crate) const TIMEOUTS_OF_ELECTION: u32 = 2;
const CLUSTER_ID_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two checks of a list that does not contain this node.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Joins the cluster and then maintains the membership.
pub(crate) struct MembershipLoop {
    node: Arc<NodeContext>,
    topologies: watch::Receiver<ClusterTopology>,
    /// Members known before the start.
    known: Vec<NodeInfo>,
    leader: Option<LeaderClient>,
    member_file: Arc<MemberFile>,
    probes: MemberProbes,
    vacancy: Vacancy,
    promotion: Option<Promotion>,
    lost_since: Option<Instant>,
}

impl MembershipLoop {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        topologies: watch::Receiver<ClusterTopology>,
        known: Vec<NodeInfo>,
    ) -> Self {
        let offline_after = Duration::from_secs_f64(node.config.offline_after);
        Self {
            vacancy: Vacancy::new(roles::Targets::from(&node.config), offline_after),
            node,
            topologies,
            known,
            leader: None,
            member_file: Arc::default(),
            probes: MemberProbes::default(),
            promotion: None,
            lost_since: None,
        }
    }

    /// Runs until the cluster has removed the node, and returns that as the error.
    pub(crate) async fn run(mut self, joining: bool) -> HostError {
        if self.addresses().len() > 1 {
            tokio::spawn(replace_self::check(Arc::clone(&self.node)));
        }
        if joining {
            self.join().await;
        }
        self.node
            .state
            .enter(State::CatchingUp, "looking for the leader", Vec::new());
        let mut settled = false;
        let mut pause = RetryDelay::default();
        let mut round_due = Instant::now();
        loop {
            self.wait_until_sound().await;
            let found = self.refresh().await;
            if found && self.is_removed().await {
                let (id, address) = (self.node.id, self.node.config.address.clone());
                return HostError::Removed { id, address };
            }
            if !found {
                pause.wait().await;
                continue;
            }
            pause = RetryDelay::default();
            if !std::mem::replace(&mut settled, true) {
                self.assume().await;
                self.wait_for_cluster_id().await;
            }
            let why = format!("leader is {}", self.leads());
            self.node.state.enter(State::Ready, &why, Vec::new());
            if self.adjusts() {
                self.adjust().await;
            } else {
                self.promotion = None;
                self.node.state.set_member_contacts(HashMap::new());
                let grounds = explain::follower(&self.node.state.members(), self.leads());
                self.node.state.set_role_findings(grounds);
            }
            if Instant::now() >= round_due {
                round_due = Instant::now() + self.interval();
            }
            self.wait(round_due).await;
        }
    }

    /// A node that does not agree with its peers is not ready, and changes nothing.
    async fn wait_until_sound(&mut self) {
        let affiliation = &self.node.replica.affiliation;
        let mut standing = affiliation.checked().await;
        while let Some(why) = standing.refusal() {
            (self.leader, self.promotion) = (None, None);
            self.node.state.set_leader(None);
            self.node.state.enter(State::NoLeader, why, Vec::new());
            standing = affiliation.standing_after(&standing).await;
        }
    }

    /// The first leader records the id before it is ready, unless its disk is slow or full.
    async fn wait_for_cluster_id(&mut self) {
        if self.leader.as_ref().is_some_and(|it| it.id == self.node.id) {
            let identified = self.node.replica.affiliation.identified();
            let _ = tokio::time::timeout(CLUSTER_ID_TIMEOUT, identified).await;
        }
    }

    /// Adds 10 % jitter, so that the nodes of a cluster do not act at the same time.
    fn interval(&self) -> Duration {
        let seconds = self.node.config.roles_interval;
        Duration::from_secs_f64(seconds * (0.9 + fastrand::f64() / 5.0))
    }

    /// Waits for the next event: raft reports a change, a promotion has ended or is slow, a vacancy
    /// ends, a probe or a round is due.
    async fn wait(&mut self, round_due: Instant) {
        let slow = self.promotion.as_ref().and_then(Promotion::report_due);
        let probe = self.probes.next_probe().filter(|_| self.adjusts());
        let due = [slow, probe, self.vacancy.end(Instant::now())]
            .into_iter()
            .flatten()
            .fold(round_due, Instant::min);
        let promoted = async {
            match &mut self.promotion {
                Some(promotion) => promotion.wait().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = self.topologies.changed() => if changed.is_err() {
                // The watch ends with the node, and so does this loop.
                std::future::pending::<()>().await;
            },
            () = promoted => {}
            () = self.node.state.leader_wanted.notified() => {}
            _ = self.node.replica.affiliation.standing_after(&Standing::Sound) => {}
            () = tokio::time::sleep_until(due.into()) => {}
        }
    }

    /// The address of the leader, or an empty text.
    fn leads(&self) -> &str {
        let leader = self.leader.as_ref();
        leader.map_or("", |leader| leader.address.as_str())
    }

    /// Returns true if this node must assign roles.
    fn adjusts(&self) -> bool {
        let leader = self.leader.as_ref();
        self.node.config.manage_roles && leader.is_some_and(|leader| leader.id == self.node.id)
    }

    /// All addresses that may know the leader.
    fn addresses(&self) -> Vec<String> {
        let seen = self.topologies.borrow().members.clone();
        let members = self.node.state.members().into_iter().chain(seen);
        let members = members
            .chain(self.known.iter().cloned())
            .map(|member| member.address);
        let mut all: Vec<String> = Vec::new();
        for address in members.chain(self.node.config.cluster.iter().cloned()) {
            if !all
                .iter()
                .any(|known| canonical(known) == canonical(&address))
            {
                all.push(address);
            }
        }
        all
    }

    /// Makes this node a member, at first as a spare.
    async fn join(&mut self) {
        let mut pause = RetryDelay::default();
        let members = loop {
            match self.try_join().await {
                Ok(Some(members)) => break members,
                Ok(None) => {}
                Err((why, missing)) => {
                    self.node.state.enter(State::Joining, &why, missing);
                    pause.wait().await;
                }
            }
        };
        if let Err(reason) = self.node.dir.joined(&members) {
            self.node
                .state
                .warn("join_mark", format!("remove the mark `join`: {reason}"));
        }
    }

    /// Reads the current state before each change, so that repeating is safe. Returns the members
    /// once they include this node, and `None` after a change that must be read back.
    async fn try_join(&mut self) -> Result<Option<Vec<NodeInfo>>, (String, Vec<Missing>)> {
        self.topologies.mark_unchanged();
        let addresses = self.addresses();
        let found = self.node.find_leader(&addresses).await;
        let mut leader = found.map_err(|missing| ("no leader found".to_owned(), missing))?;
        let asked = |reason: PeerError| (reason.to_string(), Vec::new());
        let members = leader.peer.members().await.map_err(asked)?;
        let (id, own) = (self.node.id, self.node.config.address.as_str());
        let invited = !self.node.config.cluster.is_empty() || !self.known.is_empty();
        match join::step(&members, (id, own), invited) {
            JoinStep::Joined => Ok(Some(members)),
            JoinStep::Taken(other) => Err((join::id_taken(id, &other), Vec::new())),
            JoinStep::Replace(stale) => {
                let replaced = replace_self::replace(&self.node, &mut leader, stale).await;
                replaced.map(|()| None).map_err(|why| (why, Vec::new()))
            }
            JoinStep::Wait => Err(("waits to be added to a cluster".to_owned(), Vec::new())),
            JoinStep::Add => {
                let add = Request::Add { id, address: own };
                let added = leader.change(&add, CHANGE_TIMEOUT).await;
                let failed = |reason| format!("ask {} for membership: {reason}", leader.address);
                added
                    .map(|()| None)
                    .map_err(|reason| (failed(reason), Vec::new()))
            }
        }
    }

    /// Finds the leader if necessary and reads its list of members. Returns false if there is no
    /// leader.
    async fn refresh(&mut self) -> bool {
        self.topologies.mark_unchanged();
        let members = match self.leader.as_mut() {
            Some(leader) => leader.members().await,
            None => None,
        };
        let members = match members {
            Some(members) => members,
            None => match self.reconnect().await {
                Some(members) => members,
                None => return false,
            },
        };
        self.lost_since = None;
        let retired = *self.node.replica.retired.lock();
        self.vacancy.observe(&members, retired, Instant::now());
        if let Some(leader) = &self.leader {
            self.node
                .state
                .set_leader(Some((leader.id, leader.address.clone())));
        }
        if self.node.state.set_members(&members, self.leads()) {
            self.store(members);
        }
        true
    }

    async fn reconnect(&mut self) -> Option<Vec<NodeInfo>> {
        self.leader = None;
        let addresses = self.addresses();
        match self.node.find_leader(&addresses).await {
            Ok(mut leader) => {
                let members = leader.members().await;
                self.leader = members.is_some().then_some(leader);
                members
            }
            Err(missing) => {
                self.miss_leader(missing);
                None
            }
        }
    }

    /// A ready node stays ready during an election.
    fn miss_leader(&mut self, missing: Vec<Missing>) {
        let since = *self.lost_since.get_or_insert_with(Instant::now);
        let limit = self.node.replica.election_timeout() * TIMEOUTS_OF_ELECTION;
        let state = &self.node.state;
        match state.current() {
            State::Ready if since.elapsed() < limit => {}
            State::Ready | State::NoLeader => {
                state.set_leader(None);
                state.enter(State::NoLeader, "no leader found", missing);
            }
            _ => state.enter(State::CatchingUp, "no leader found", missing),
        }
    }

    /// Writes `cluster.yaml` in the background.
    fn store(&self, members: Vec<NodeInfo>) {
        let node = Arc::clone(&self.node);
        self.member_file.store(members, move |members| {
            if let Err(reason) = node.dir.write_members(members) {
                node.state.warn("cluster_yaml", reason.to_string());
            }
        });
    }

    /// Returns true if the leader's list does not contain this node, now and a second later.
    async fn is_removed(&mut self) -> bool {
        for pause in [Duration::ZERO, REMOVAL_CHECK_INTERVAL] {
            tokio::time::sleep(pause).await;
            let Some(leader) = self.leader.as_mut() else {
                return false;
            };
            match leader.members().await {
                Some(members) if members.iter().all(|member| member.id != self.node.id) => {}
                _ => return false,
            }
        }
        true
    }

    /// Takes a role that the cluster needs without waiting for the leader.
    async fn assume(&mut self) {
        let members = self.node.state.members();
        let probed = self.look(&members).await;
        let Some(role) = roles::assume(
            roles::Targets::from(&self.node.config),
            self.node.id,
            &probed,
        ) else {
            return;
        };
        let Some(leader) = self.leader.as_mut() else {
            return;
        };
        match role_change::promote(leader, self.node.id, role, PROMOTION_TIMEOUT).await {
            // The leader may have assigned a role first.
            ChangeOutcome::Made | ChangeOutcome::Unnecessary => {
                self.refresh().await;
            }
            // Otherwise the leader assigns the role in its next round.
            ChangeOutcome::NotLeading => {}
            ChangeOutcome::Refused(reason) | ChangeOutcome::Unknown(reason) => {
                tracing::info!("assume the role of a {role}: {reason}");
            }
        }
    }

    /// Probes all members.
    async fn look(&mut self, members: &[NodeInfo]) -> Vec<roles::Member> {
        let answers = self.node.describe(members, REQUEST_TIMEOUT).await;
        let now = Instant::now();
        self.probes.keep(members);
        for (id, answer) in answers {
            self.probes.note(id, answer, now);
        }
        let offline_after = Duration::from_secs_f64(self.node.config.offline_after);
        self.probes.members(members, offline_after, now)
    }

    /// Runs a round of role decisions as the leader.
    async fn adjust(&mut self) {
        let members = self.node.state.members();
        self.look(&members).await;
        let Some(leader) = self.leader.as_mut() else {
            return;
        };
        let (probes, vacancy) = (&mut self.probes, &mut self.vacancy);
        let round =
            adjust_roles::adjust(&self.node, leader, probes, vacancy, &mut self.promotion).await;
        if round.is_over {
            (self.leader, self.promotion) = (None, None);
        }
        let subject = self.promotion.as_ref().map(Promotion::subject);
        let offline_after = Duration::from_secs_f64(self.node.config.offline_after);
        let now = Instant::now();
        let probed = self.probes.members(&members, offline_after, now);
        let contacts = self.probes.contacts(offline_after, now);
        self.node.state.set_member_contacts(contacts);
        let targets = roles::Targets::from(&self.node.config);
        let grounds = explain::document(targets, &probed, &round.findings, subject);
        self.node.state.set_role_findings(grounds);
        if !round.changes.is_empty() || !round.failed.is_empty() {
            self.node
                .state
                .record_role_changes(round.changes, round.failed);
            self.refresh().await;
        }
    }
}
