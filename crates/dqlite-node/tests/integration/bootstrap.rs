//! Which node may bootstrap a cluster: single decisions, and a search through all orders in which
//! nodes can probe each other and crash.

use std::collections::HashSet;

use dqlite_node::membership::bootstrap::{
    BootstrapDecision, BootstrapStep, InitialState, ProbeResult, classify,
};
use dqlite_proto::{NodeInfo, Role};

fn seen(results: &[(&str, ProbeResult)]) -> Vec<(String, ProbeResult)> {
    results
        .iter()
        .map(|(address, seen)| ((*address).to_owned(), seen.clone()))
        .collect()
}

fn member(ids: &[u64], leads: bool) -> ProbeResult {
    ProbeResult::Member {
        ids: ids.to_vec(),
        leads,
    }
}

fn list() -> Vec<String> {
    ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec()
}

#[test]
fn first_node_declares_its_intent_before_bootstrap() {
    let mut decision = BootstrapDecision::new("a:1", &list(), InitialState::Auto);
    let down = ProbeResult::Down("refused".to_owned());
    assert_eq!(
        decision.next_step(&seen(&[("b:1", ProbeResult::Fresh), ("c:1", down)])),
        BootstrapStep::Wait
    );
    let fresh = seen(&[("b:1", ProbeResult::Fresh), ("c:1", ProbeResult::Fresh)]);
    assert_eq!(decision.next_step(&fresh), BootstrapStep::Declare);
    assert!(decision.has_declared());
    assert_eq!(decision.next_step(&fresh), BootstrapStep::Bootstrap);
}

#[test]
fn single_node_bootstraps_immediately() {
    let mut decision = BootstrapDecision::new("a:1", &["a:1".to_owned()], InitialState::Auto);
    assert_eq!(decision.next_step(&[]), BootstrapStep::Bootstrap);
}

#[test]
fn initial_state_new_ignores_unreachable_nodes() {
    let mut decision = BootstrapDecision::new("a:1", &list(), InitialState::New);
    let down = seen(&[
        ("b:1", ProbeResult::Down(String::new())),
        ("c:1", ProbeResult::Down(String::new())),
    ]);
    assert_eq!(decision.next_step(&down), BootstrapStep::Declare);
    assert_eq!(decision.next_step(&down), BootstrapStep::Bootstrap);
}

#[test]
fn nodes_join_existing_cluster() {
    for own in ["a:1", "b:1", "elsewhere:1"] {
        let mut node = BootstrapDecision::new(own, &list(), InitialState::Auto);
        let step = node.next_step(&seen(&[("c:1", member(&[7], true))]));
        assert_eq!(step, BootstrapStep::Join, "{own}");
    }
}

#[test]
fn other_nodes_never_bootstrap() {
    let fresh = seen(&[("a:1", ProbeResult::Fresh), ("c:1", ProbeResult::Fresh)]);
    assert_eq!(
        BootstrapDecision::new("b:1", &list(), InitialState::Auto).next_step(&fresh),
        BootstrapStep::Wait
    );
    let fresh = seen(&[("b:1", ProbeResult::Fresh), ("c:1", ProbeResult::Fresh)]);
    assert_eq!(
        BootstrapDecision::new("a:1", &list(), InitialState::Existing).next_step(&fresh),
        BootstrapStep::Wait
    );
}

#[test]
fn two_clusters_are_a_conflict() {
    let mut node = BootstrapDecision::new("a:1", &list(), InitialState::Auto);
    let step = node.next_step(&seen(&[
        ("b:1", member(&[1, 2], true)),
        ("c:1", member(&[3], true)),
    ]));
    assert_eq!(
        step,
        BootstrapStep::Conflict("b:1".to_owned(), "c:1".to_owned())
    );
    let old = node.next_step(&seen(&[
        ("b:1", member(&[1, 2], true)),
        ("c:1", member(&[3], false)),
    ]));
    assert_eq!(old, BootstrapStep::Join);
}

#[test]
fn classify_probe_replies() {
    let info = |id, address: &str| NodeInfo {
        id,
        address: address.to_owned(),
        role: Role::Voter,
    };
    assert_eq!(classify("a:1", "", &[]), ProbeResult::Fresh);
    assert_eq!(classify("a:1", "", &[info(1, "a:1")]), ProbeResult::Intent);
    assert_eq!(
        classify("a:1", "a:1", &[info(1, "a:1")]),
        member(&[1], true)
    );
    assert_eq!(classify("a:1", "", &[info(1, "b:1")]), member(&[1], false));
    assert_eq!(
        classify("a:1", "b:1", &[info(1, "b:1"), info(2, "a:1")]),
        member(&[1, 2], false)
    );
}

/// The state of all nodes. Each one may be in the middle of a round of probes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ClusterState {
    nodes: Vec<Node>,
    crashes_left: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    decision: BootstrapDecision,
    results: Vec<(String, ProbeResult)>,
    established: bool,
}

struct Search {
    lists: Vec<Vec<String>>,
    visited: HashSet<ClusterState>,
    established: usize,
}

impl Search {
    fn fresh(&self, index: usize) -> Node {
        let list = &self.lists[index];
        let decision = BootstrapDecision::new(&address(index), list, InitialState::Auto);
        Node {
            decision,
            results: Vec::new(),
            established: false,
        }
    }

    /// Returns what a probe of `asked` shows now. A node establishes its cluster in the same step
    /// in which it decides to bootstrap.
    fn answer(state: &ClusterState, asked: usize) -> ProbeResult {
        let node = &state.nodes[asked];
        match (node.established, node.decision.has_declared()) {
            (true, _) => member(&[asked as u64], true),
            (false, true) => ProbeResult::Intent,
            (false, false) => ProbeResult::Fresh,
        }
    }

    fn visit(&mut self, state: &ClusterState) {
        let established = state.nodes.iter().filter(|node| node.established).count();
        assert!(established <= 1, "two clusters: {state:?}");
        self.established = self.established.max(established);
        if !self.visited.insert(state.clone()) {
            return;
        }
        for index in 0..state.nodes.len() {
            if state.nodes[index].established {
                continue;
            }
            let next = self.step(state, index);
            self.visit(&next);
            if state.crashes_left > 0 {
                let mut crashed = state.clone();
                crashed.crashes_left -= 1;
                crashed.nodes[index] = self.fresh(index);
                self.visit(&crashed);
            }
        }
    }

    /// Lets node `index` probe the next address of its list, or decide after its last one.
    fn step(&self, state: &ClusterState, index: usize) -> ClusterState {
        let mut next = state.clone();
        let own = address(index);
        let others: Vec<&String> = self.lists[index]
            .iter()
            .filter(|other| **other != own)
            .collect();
        let node = &mut next.nodes[index];
        if node.results.len() < others.len() {
            let asked = others[node.results.len()];
            let target = (0..state.nodes.len()).find(|other| address(*other) == *asked);
            let answer = Self::answer(state, target.expect("a node of the cluster"));
            node.results.push((asked.clone(), answer));
            return next;
        }
        let results = std::mem::take(&mut node.results);
        node.established = node.decision.next_step(&results) == BootstrapStep::Bootstrap;
        next
    }
}

fn address(index: usize) -> String {
    format!(
        "{}:1",
        char::from(b'a' + u8::try_from(index).expect("few nodes"))
    )
}

/// Searches all runs of a cluster. `orders` holds the list of each node.
fn search(orders: &[&[usize]], crashes: u8) {
    let lists = orders
        .iter()
        .map(|order| order.iter().map(|at| address(*at)).collect())
        .collect();
    let mut search = Search {
        lists,
        visited: HashSet::new(),
        established: 0,
    };
    let nodes = (0..orders.len()).map(|index| search.fresh(index)).collect();
    search.visit(&ClusterState {
        nodes,
        crashes_left: crashes,
    });
    assert_eq!(search.established, 1, "no cluster is ever established");
}

#[test]
fn same_list_never_creates_two_clusters() {
    search(&[&[0, 1], &[0, 1]], 2);
    search(&[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]], 1);
}

#[test]
fn different_lists_never_create_two_clusters() {
    search(&[&[0, 1], &[1, 0]], 2);
    search(&[&[0, 1, 2], &[1, 0, 2], &[2, 1, 0]], 1);
}
