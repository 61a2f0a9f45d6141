//! The true state of the simulated cluster, and the view of each node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite_client::proto::Capabilities;
use dqlite_testkit::fake_server::EARLY_NODE;

/// The number of nodes.
pub(crate) const NODES: usize = 3;

/// The address of a node.
pub(crate) fn address(node: usize) -> String {
    format!("{}:9001", host(node))
}

/// The host name of a node.
pub(crate) fn host(node: usize) -> String {
    format!("n{node}")
}

/// A write, identified by its number.
pub(crate) type Op = u64;

/// The state of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Node {
    /// The node that it considers the leader.
    pub(crate) leader: Option<usize>,
    /// Its term. Sessions of earlier terms have ended.
    pub(crate) term: u64,
    /// True if it is isolated from the other nodes, so that its writes are not replicated.
    pub(crate) is_cut: bool,
    /// The delay of each reply.
    pub(crate) pause: Duration,
    /// Its capabilities, for example INTERRUPT.
    pub(crate) capabilities: Capabilities,
}

/// Injected bugs that the checks must find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    #[default]
    None,
    /// The client repeats writes with an unknown outcome.
    RetriesUnknown,
    /// The client treats an unknown outcome as a failure.
    UnknownMeansFailed,
    /// The client treats an unknown outcome as a success.
    UnknownMeansApplied,
    /// A node reports a write as interrupted although it was applied.
    InterruptsAppliedWrite,
    /// The client waits beyond its deadline.
    IgnoresDeadline,
}

/// The true state of the cluster.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) random: fastrand::Rng,
    /// The current leader.
    pub(crate) leader: Option<usize>,
    pub(crate) term: u64,
    pub(crate) nodes: [Node; NODES],
    /// The number of times each write was applied.
    pub(crate) applied: BTreeMap<Op, u32>,
    /// A hash over all events, to compare two runs.
    pub(crate) trace: u64,
    pub(crate) events: u64,
    pub(crate) bug: InjectedBug,
}

/// The shared state of the simulation.
pub(crate) type Shared = Arc<Mutex<World>>;

pub(crate) fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            leader: None,
            term: 0,
            nodes: [Node::default(); NODES],
            applied: BTreeMap::new(),
            trace: seed,
            events: 0,
            bug: InjectedBug::None,
        };
        for node in &mut world.nodes {
            if world.random.bool() {
                node.capabilities = EARLY_NODE;
            }
        }
        let leader = world.random.usize(..NODES);
        world.elect(leader);
        world.inform_nodes();
        world
    }

    /// Adds an event to the hash.
    pub(crate) fn note(&mut self, what: &str, number: u64) {
        for byte in what.bytes().chain(number.to_le_bytes()) {
            self.trace = (self.trace ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        self.events += 1;
    }

    /// Removes the leader. Connected nodes notice it.
    pub(crate) fn depose(&mut self) {
        self.leader = None;
        for node in self.nodes.iter_mut().filter(|node| !node.is_cut) {
            node.leader = None;
        }
    }

    /// Makes a node the leader. Connected nodes stop following the previous one.
    pub(crate) fn elect(&mut self, leader: usize) {
        self.depose();
        self.term += 1;
        self.leader = Some(leader);
        self.nodes[leader].leader = Some(leader);
        self.nodes[leader].term = self.term;
    }

    /// Informs all connected nodes about the leader.
    pub(crate) fn inform_nodes(&mut self) {
        let (leader, term) = (self.leader, self.term);
        for node in self.nodes.iter_mut().filter(|node| !node.is_cut) {
            (node.leader, node.term) = (leader, term);
        }
    }

    /// Returns true if the node can replicate a write of a session of this term.
    pub(crate) fn decides(&self, node: usize, term: u64) -> bool {
        self.leader == Some(node) && self.term == term && !self.nodes[node].is_cut
    }

    pub(crate) fn apply(&mut self, ops: &[Op]) {
        for op in ops {
            *self.applied.entry(*op).or_default() += 1;
        }
    }
}
