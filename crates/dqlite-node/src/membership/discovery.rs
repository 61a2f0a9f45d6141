//! Looks for an existing cluster on a first start, and decides with [`BootstrapDecision`] what to
//! do.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::{Duration, Instant};

use dqlite_control::{Missing, State};
use dqlite_proto::{NodeInfo, Role};
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::address;
use crate::config::{Id, NodeConfig};
use crate::error::HostError;
use crate::membership::bootstrap::{BootstrapDecision, BootstrapStep, ProbeResult, classify};
use crate::membership::join::{self, ClusterView, IdUse};
use crate::peer::client::{PeerClient, PeerError};
use crate::server::Backend;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::storage::data_dir::{BOOTSTRAP_IDS, is_bootstrap};
use crate::storage::info_yaml::StoredIdentity;
use crate::tls::Security;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The identity of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeIdentity {
    pub(crate) id: u64,
    /// True if raft creates a new cluster.
    pub(crate) bootstraps: bool,
    /// The members found; empty for a new cluster.
    pub(crate) members: Vec<NodeInfo>,
}

impl NodeIdentity {
    /// Writes the identity of a first start.
    pub(crate) fn store(&self, dir: &DataDir, address: &str) -> Result<(), HostError> {
        let (id, address) = (self.id, address.to_owned());
        let founder = NodeInfo {
            id,
            address: address.clone(),
            role: Role::Voter,
        };
        let founder = self.bootstraps.then_some(founder);
        let members: Vec<NodeInfo> = self.members.iter().cloned().chain(founder).collect();
        dir.found(&StoredIdentity { id, address }, &members, !self.bootstraps)
    }

    /// The identity of a node that joins, or has started before.
    pub(crate) const fn known(id: u64, members: Vec<NodeInfo>) -> Self {
        Self {
            id,
            bootstraps: false,
            members,
        }
    }

    /// An identity with a new id, for a node that joins these members.
    pub(crate) fn drawn(members: Vec<NodeInfo>) -> Result<Self, HostError> {
        loop {
            let drawn = random_id();
            let id = drawn.map_err(|why| HostError::Identity(format!("draw an id: {why}")))?;
            if id != 0 && !is_bootstrap(id) && !known(&members, id) {
                return Ok(Self::known(id, members));
            }
        }
    }
}

/// Decides the identity of a node with an empty directory. Runs until it is decided.
pub(crate) async fn identify(
    config: &NodeConfig,
    discovery_address: Option<&str>,
    state: &NodeState,
    backend: &watch::Sender<Backend>,
    security: &Security,
) -> Result<NodeIdentity, HostError> {
    let own = address::canonical(&config.address);
    let list = config.canonical_cluster();
    let asked = config.node_id.map(|Id(id)| id);
    let bootstrap = asked.filter(|id| is_bootstrap(*id));
    let founding = NodeIdentity {
        id: bootstrap.unwrap_or(BOOTSTRAP_IDS[0]),
        bootstraps: true,
        members: Vec::new(),
    };
    let others = others(config);
    if others.is_empty() {
        return Ok(match asked.filter(|_| bootstrap.is_none()) {
            Some(id) => NodeIdentity {
                id,
                bootstraps: false,
                members: Vec::new(),
            },
            None => founding,
        });
    }
    let mut decision = BootstrapDecision::new(&own, &list, config.initial_state);
    let intent = NodeInfo {
        id: founding.id,
        address: config.address.clone(),
        role: Role::Voter,
    };
    let mut pause = RetryDelay::default();
    let mut warn_at = Instant::now() + FIRST_WARNING_AFTER;
    loop {
        let mut round = probe(security, &others).await;
        if let Some(name) = discovery_address.filter(|_| decision.may_bootstrap()) {
            round.extend(probe_behind(security, name, &own).await);
        }
        let seen: Vec<(String, ProbeResult)> = round
            .iter()
            .map(|(text, probed)| (address::canonical(text), probed.seen.clone()))
            .collect();
        report_progress(state, decision.may_bootstrap(), &round);
        if Instant::now() >= warn_at {
            warn_at = Instant::now() + WARNING_INTERVAL;
            warn_of_missing(&round);
        }
        let step = decision.next_step(&seen);
        tracing::debug!("round {seen:?}: {step:?}");
        let show = decision.has_declared().then(|| intent.clone());
        backend.send_replace(Backend::Bootstrap { intent: show });
        match step {
            BootstrapStep::Declare => {}
            BootstrapStep::Wait | BootstrapStep::Withdraw => pause.wait().await,
            BootstrapStep::Bootstrap => return Ok(founding),
            BootstrapStep::Join => {
                let members = members_of(&round);
                // Raft would create a cluster under a bootstrap id.
                return match asked.filter(|_| bootstrap.is_none()) {
                    Some(id) if may_take(id, &members, config, state, security).await => {
                        Ok(NodeIdentity::known(id, members))
                    }
                    _ => NodeIdentity::drawn(members),
                };
            }
            BootstrapStep::Conflict(one, other) => {
                let text = format!("{one} and {other} lead different clusters");
                return Err(HostError::Identity(text));
            }
        }
    }
}

/// The configured addresses except the node's own.
pub(crate) fn others(config: &NodeConfig) -> Vec<String> {
    let own = address::canonical(&config.address);
    let all = config.cluster.iter();
    all.filter(|entry| address::canonical(entry) != own)
        .cloned()
        .collect()
}

/// The members that any of the probed nodes knows.
fn members_of(round: &[(String, ProbedNode)]) -> Vec<NodeInfo> {
    let mut members: Vec<NodeInfo> = Vec::new();
    for member in round.iter().flat_map(|(_, probed)| &probed.members) {
        if !known(&members, member.id) {
            members.push(member.clone());
        }
    }
    members
}

/// Returns true if this node, which has no data, may take its configured id. Waits for a leader,
/// without which the node could not join anyway, and while another node has the id.
async fn may_take(
    id: u64,
    members: &[NodeInfo],
    config: &NodeConfig,
    state: &NodeState,
    security: &Security,
) -> bool {
    let mut members = members.to_vec();
    let mut pause = RetryDelay::default();
    loop {
        let listed = members.iter().map(|member| member.address.clone());
        let mut addresses: Vec<String> = listed.chain(others(config)).collect();
        addresses.sort();
        addresses.dedup();
        let round = probe(security, &addresses).await;
        let answer = |(address, probed): &(String, ProbedNode)| ClusterView {
            address: address.clone(),
            leader: probed.leader.clone(),
            members: probed.members.clone(),
        };
        let answers: Vec<ClusterView> = round.iter().map(answer).collect();
        match join::id_use(&answers, (id, &config.address)) {
            IdUse::Free => return true,
            IdUse::Lost => {
                warn_of_lost_data(state, id);
                return false;
            }
            IdUse::Taken(other) => {
                state.enter(State::Joining, &join::id_taken(id, &other), Vec::new());
            }
            IdUse::Unknown => state.enter(State::Joining, "no leader found", missing(&round)),
        }
        members = members_of(&round);
        pause.wait().await;
    }
}

/// Tells why the node does not keep the id that it had.
pub(crate) fn warn_of_lost_data(state: &NodeState, id: u64) {
    let text = format!("the data of node {id} is gone: joining with a new id");
    state.warn("data_lost", text);
}

fn known(members: &[NodeInfo], id: u64) -> bool {
    members.iter().any(|member| member.id == id)
}

/// 64 random bits of the operating system. Two nodes with the same id would be one node to the
/// others.
pub(crate) fn random_id() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

struct ProbedNode {
    seen: ProbeResult,
    leader: Option<String>,
    members: Vec<NodeInfo>,
}

impl ProbedNode {
    const fn without_members(seen: ProbeResult) -> Self {
        Self {
            seen,
            leader: None,
            members: Vec::new(),
        }
    }
}

/// Probes every address to which `name` resolves. One of them may be the node at `own` itself.
async fn probe_behind(security: &Security, name: &str, own: &str) -> Vec<(String, ProbedNode)> {
    let resolved = timeout(PROBE_TIMEOUT, lookup_host(name)).await;
    let mut addresses: Vec<String> = match resolved.unwrap_or_else(|late| Err(late.into())) {
        Ok(found) => found.map(|address| address.to_string()).collect(),
        Err(reason) => {
            let down = ProbedNode::without_members(ProbeResult::Down(reason.to_string()));
            return vec![(name.to_owned(), down)];
        }
    };
    // A node that is known by its IP address would take its own intent for that of a rival.
    addresses.retain(|it| address::canonical(it) != own);

    let mut round = probe(security, &addresses).await;
    for (_, probed) in &mut round {
        // An intent has the address of its node, which is not the one that was dialled.
        if let ([intent], None) = (probed.members.as_slice(), &probed.leader) {
            let is_own = address::canonical(&intent.address) == own;
            let seen = if is_own {
                ProbeResult::Fresh
            } else {
                ProbeResult::Intent
            };
            *probed = ProbedNode::without_members(seen);
        }
    }
    round
}

/// Probes all addresses at the same time. The results have the order of the list.
async fn probe(security: &Security, others: &[String]) -> Vec<(String, ProbedNode)> {
    let mut tasks = JoinSet::new();
    for (index, address) in others.iter().cloned().enumerate() {
        let security = security.clone();
        tasks.spawn(async move {
            let probed = probe_one(&security, &address).await;
            (index, address, probed)
        });
    }
    let mut round = tasks.join_all().await;
    round.sort_by_key(|(index, ..)| *index);
    round
        .into_iter()
        .map(|(_, address, probed)| (address, probed))
        .collect()
}

async fn probe_one(security: &Security, address: &str) -> ProbedNode {
    match ask(security, address).await {
        Ok((leader, mut members)) => {
            let canonical = address::canonical(address);
            let leader = leader.map(|(_, leader)| address::canonical(&leader));
            let mut comparable = members.clone();
            for member in &mut comparable {
                member.address = address::canonical(&member.address);
            }
            let seen = classify(&canonical, leader.as_deref().unwrap_or(""), &comparable);
            if seen == ProbeResult::Intent {
                members.clear();
            }
            ProbedNode {
                seen,
                leader,
                members,
            }
        }
        Err(reason) => {
            let seen = match reason {
                _ if reason.is_not_trusted() => ProbeResult::Refuses(reason.to_string()),
                PeerError::NotDqlite(_) | PeerError::Refused(_) => {
                    ProbeResult::NotDqlite(reason.to_string())
                }
                _ => ProbeResult::Down(reason.to_string()),
            };
            ProbedNode::without_members(seen)
        }
    }
}

async fn ask(
    security: &Security,
    address: &str,
) -> Result<(Option<(u64, String)>, Vec<NodeInfo>), PeerError> {
    let mut peer = PeerClient::connect(security, address, PROBE_TIMEOUT).await?;
    let leader = peer.leader().await?;
    Ok((leader, peer.members().await?))
}

/// The nodes that did not answer.
fn missing(round: &[(String, ProbedNode)]) -> Vec<Missing> {
    round
        .iter()
        .filter_map(|(address, probed)| match &probed.seen {
            ProbeResult::Down(reason)
            | ProbeResult::NotDqlite(reason)
            | ProbeResult::Refuses(reason) => Some(Missing::new(address, reason)),
            _ => None,
        })
        .collect()
}

/// Applications show only warnings, and would otherwise wait without a word.
fn warn_of_missing(round: &[(String, ProbedNode)]) {
    let describe = |Missing { address, reason }| format!("{address} ({reason})");
    let missing: Vec<String> = missing(round).into_iter().map(describe).collect();
    if !missing.is_empty() {
        tracing::warn!("the first start waits for {}", missing.join(" and "));
    }
}

fn report_progress(state: &NodeState, founds: bool, round: &[(String, ProbedNode)]) {
    let missing = missing(round);
    if founds {
        state.enter(
            State::Forming,
            "waiting for the other nodes of the list",
            missing,
        );
    } else {
        state.enter(State::Joining, "looking for the cluster", missing);
    }
}

/// Waits between rounds: 0.1 s, doubling to 1 s, with 25 % jitter.
#[derive(Debug, Default)]
pub(crate) struct RetryDelay {
    rounds: u32,
}

impl RetryDelay {
    pub(crate) async fn wait(&mut self) {
        let base = (100 << self.rounds.min(4)).min(1000);
        self.rounds += 1;
        let jitter = 0.75 + fastrand::f64() / 2.0;
        tokio::time::sleep(Duration::from_millis(base).mul_f64(jitter)).await;
    }
}
