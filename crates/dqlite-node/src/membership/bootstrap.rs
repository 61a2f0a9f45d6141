//! Decides which node creates a new cluster, from the results of probes. Pure functions.
//!
//! All nodes of a new cluster get the same list of addresses. Only the first node of the list may
//! create the cluster, and only with proof that none of the others has one. Two nodes can both
//! believe to be the first if their lists differ. So after its proof, the first node declares its
//! *intent* to create the cluster (its server reports the intent) and then probes all others again.
//! If two nodes do so, at least one of them sees the other's intent.
//!
//! ```text
//!  Probing ──all others are fresh──► Declared ──still fresh──► Bootstrap
//!     ▲  └────a member seen──► Join ◄──a member seen──┘ │
//!     └──────────────────a node down, or a smaller intent┘
//! ```

pub use dqlite_control::options::InitialState;
use dqlite_proto::NodeInfo;

/// The result of probing one address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProbeResult {
    /// A node that belongs to a cluster.
    Member {
        /// Ids of all members that it knows.
        ids: Vec<u64>,
        /// True if it reports itself as the leader.
        leads: bool,
    },
    /// A node that intends to create the cluster.
    Intent,
    /// A node without a cluster.
    Fresh,
    /// No answer.
    Down(String),
    /// The answer did not come from a dqlite node.
    NotDqlite(String),
    /// A node that does not trust this machine. It may well have a cluster.
    Refuses(String),
}

/// The next step after a round of probes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BootstrapStep {
    /// Probe again after a pause.
    Wait,
    /// Publish the intent, then probe all nodes again.
    Declare,
    /// Withdraw the intent, then probe again after a pause.
    Withdraw,
    /// Create the cluster: start raft with the bootstrap id.
    Bootstrap,
    /// Start raft with a new id and join the members found. Withdraws an intent.
    Join,
    /// These two addresses lead clusters without a common member.
    Conflict(String, String),
}

/// The state of one first start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BootstrapDecision {
    own: String,
    may_bootstrap: bool,
    mode: InitialState,
    has_declared: bool,
}

impl BootstrapDecision {
    /// `own` and `list` must be canonical; `list` contains all addresses in the configured order.
    pub fn new(own: &str, list: &[String], mode: InitialState) -> Self {
        let founds = list.first().is_none_or(|first| first == own);
        Self {
            own: own.to_owned(),
            may_bootstrap: founds && mode != InitialState::Existing,
            mode,
            has_declared: false,
        }
    }

    /// Returns true if this node may create a cluster at all.
    pub fn may_bootstrap(&self) -> bool {
        self.may_bootstrap
    }

    /// Returns true if the server must report the intent.
    pub fn has_declared(&self) -> bool {
        self.has_declared
    }

    /// Takes the results of a round, one for each *other* address of the list.
    ///
    /// After [`BootstrapStep::Declare`] the next round must start after the intent was published.
    pub fn next_step(&mut self, seen: &[(String, ProbeResult)]) -> BootstrapStep {
        if let Some(conflict) = conflict(seen) {
            return conflict;
        }
        if seen
            .iter()
            .any(|(_, seen)| matches!(seen, ProbeResult::Member { .. }))
        {
            self.has_declared = false;
            return BootstrapStep::Join;
        }
        if !self.may_bootstrap {
            return BootstrapStep::Wait;
        }
        if seen.is_empty() {
            return BootstrapStep::Bootstrap;
        }
        let proven = seen.iter().all(|(_, seen)| match seen {
            ProbeResult::Fresh => true,
            ProbeResult::Down(_) | ProbeResult::NotDqlite(_) => self.mode == InitialState::New,
            ProbeResult::Intent | ProbeResult::Member { .. } | ProbeResult::Refuses(_) => false,
        });
        match (self.has_declared, proven) {
            (true, true) => BootstrapStep::Bootstrap,
            (false, true) => {
                self.has_declared = true;
                BootstrapStep::Declare
            }
            (true, false) if self.outranks(seen) => BootstrapStep::Wait,
            (true, false) => {
                self.has_declared = false;
                BootstrapStep::Withdraw
            }
            (false, false) => BootstrapStep::Wait,
        }
    }

    /// Returns true if only intents prevent the start, and all of them must give way to this one.
    fn outranks(&self, seen: &[(String, ProbeResult)]) -> bool {
        seen.iter().all(|(address, seen)| match seen {
            ProbeResult::Intent => self.own < *address,
            ProbeResult::Fresh => true,
            ProbeResult::Down(_) | ProbeResult::NotDqlite(_) => self.mode == InitialState::New,
            ProbeResult::Member { .. } | ProbeResult::Refuses(_) => false,
        })
    }
}

fn conflict(seen: &[(String, ProbeResult)]) -> Option<BootstrapStep> {
    let mut leaders = seen.iter().filter_map(|(address, seen)| match seen {
        ProbeResult::Member { ids, leads: true } => Some((address, ids)),
        _ => None,
    });
    let (first, known) = leaders.next()?;
    leaders
        .find(|(_, ids)| ids.iter().all(|id| !known.contains(id)))
        .map(|(second, _)| BootstrapStep::Conflict(first.clone(), second.clone()))
}

/// Classifies a node that answered at `dialled`. `leader` and `members` are its replies to LEADER
/// and CLUSTER.
pub fn classify(dialled: &str, leader: &str, members: &[NodeInfo]) -> ProbeResult {
    match members {
        [] => ProbeResult::Fresh,
        [only] if leader.is_empty() && only.address == dialled => ProbeResult::Intent,
        _ => ProbeResult::Member {
            ids: members.iter().map(|member| member.id).collect(),
            leads: leader == dialled,
        },
    }
}
