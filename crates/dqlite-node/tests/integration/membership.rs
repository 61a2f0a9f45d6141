//! A model of a cluster whose nodes start, crash, lose their disks, leave and change roles, while
//! requests and replies get lost. The decisions are made by the code of the crate.

use std::collections::HashMap;
use std::time::Duration;

use dqlite_node::membership::bootstrap::{self, BootstrapDecision, InitialState, ProbeResult};
use dqlite_node::membership::join;
use dqlite_node::membership::leave;
use dqlite_node::membership::roles::{Health, Member, Targets, TwoNode, adjust, assume, handover};
use dqlite_proto::{NodeInfo, Role};
use proptest::prelude::*;

const HOSTS: usize = 6;
const BOOTSTRAP_ID: u64 = 1;
/// Rounds without faults after which nothing may be left to do.
const ROUNDS: usize = 60;

/// How a request and its reply are delivered.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Answered,
    /// The request is lost.
    Lost,
    /// The request is executed, but the reply is lost.
    ReplyLost,
    /// The request is executed twice, and both replies are lost.
    Repeated,
}

#[derive(Clone, Debug)]
enum Request {
    Add(u64, String),
    Assign(u64, Role),
    Remove(u64),
    Transfer(u64),
}

/// What happens to a host.
#[derive(Clone, Debug)]
enum Event {
    Start,
    Crash,
    Recover,
    LoseDisk,
    Elect,
    Join,
    Assume,
    AdjustRoles,
    HandOver,
    Leave,
}

#[derive(Clone, Debug)]
struct SimulatedNode {
    id: u64,
    online: bool,
    /// The node has crashed, but still counts as online.
    suspect: bool,
    progress: JoinProgress,
    leaving: Option<bool>,
}

/// How far a node has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinProgress {
    /// The node has no id yet.
    Unidentified,
    /// The node has an id, but has not seen itself in the list of members.
    Joining,
    Joined,
}

struct SimulatedCluster {
    targets: Targets,
    nodes: Vec<Option<SimulatedNode>>,
    members: Vec<NodeInfo>,
    leader: Option<u64>,
    next_id: u64,
    /// The host of each id, and the number of disks that the host had lost before.
    owners: HashMap<u64, (usize, u32)>,
    disks: Vec<u32>,
    deliveries: Vec<Delivery>,
}

fn host_address(index: usize) -> String {
    format!("n{index}:9001")
}

impl SimulatedCluster {
    fn new(targets: Targets, deliveries: Vec<Delivery>) -> Self {
        let first = SimulatedNode {
            id: BOOTSTRAP_ID,
            online: true,
            suspect: false,
            progress: JoinProgress::Joined,
            leaving: None,
        };
        let mut nodes = vec![None; HOSTS];
        nodes[0] = Some(first);
        Self {
            targets,
            nodes,
            members: vec![NodeInfo {
                id: BOOTSTRAP_ID,
                address: host_address(0),
                role: Role::Voter,
            }],
            leader: Some(BOOTSTRAP_ID),
            next_id: 100,
            owners: HashMap::from([(BOOTSTRAP_ID, (0, 0))]),
            disks: vec![0; HOSTS],
            deliveries,
        }
    }

    fn node(&self, id: u64) -> Option<&SimulatedNode> {
        self.nodes
            .iter()
            .flatten()
            .find(|node| node.id == id && node.progress != JoinProgress::Unidentified)
    }

    fn is_online(&self, id: u64) -> bool {
        self.node(id).is_some_and(|node| node.online)
    }

    fn voters(&self) -> impl Iterator<Item = &NodeInfo> {
        self.members
            .iter()
            .filter(|member| member.role == Role::Voter)
    }

    fn has_majority(&self) -> bool {
        let online = self.voters().filter(|voter| self.is_online(voter.id));
        online.count() * 2 > self.voters().count()
    }

    /// The members as a node sees them after probing.
    fn probed_members(&self) -> Vec<Member> {
        let health = |id| match self.node(id) {
            Some(node) if node.online => Health::Online {
                domain: id % 3,
                weight: 0,
            },
            Some(node) if node.suspect => Health::Suspect {
                domain: id % 3,
                weight: 0,
            },
            _ => Health::Offline,
        };
        let member = |info: &NodeInfo| Member {
            id: info.id,
            address: info.address.clone(),
            role: info.role,
            health: health(info.id),
            silent: Duration::ZERO,
        };
        self.members.iter().map(member).collect()
    }

    /// Returns the leader's reply; `None` if the request or the reply was lost.
    fn send(&mut self, request: &Request) -> Option<Result<(), &'static str>> {
        match self.deliveries.pop().unwrap_or(Delivery::Answered) {
            Delivery::Lost => None,
            Delivery::Answered => Some(self.execute(request)),
            Delivery::ReplyLost => {
                let _lost = self.execute(request);
                None
            }
            Delivery::Repeated => {
                let _lost = (self.execute(request), self.execute(request));
                None
            }
        }
    }

    /// Executes a request like the leader.
    fn execute(&mut self, request: &Request) -> Result<(), &'static str> {
        if self.leader.is_none() || !self.has_majority() {
            return Err("not leader");
        }
        match request {
            Request::Add(id, address) => {
                let known = |one: &NodeInfo| one.id == *id || one.address == *address;
                if self.members.iter().any(known) {
                    return Err("already in use");
                }
                self.members.push(NodeInfo {
                    id: *id,
                    address: address.clone(),
                    role: Role::Spare,
                });
            }
            Request::Assign(id, role) => {
                let online = self.is_online(*id);
                let lone = self.voters().count() == 1;
                let found = self.members.iter_mut().find(|member| member.id == *id);
                let member = found.ok_or("not a member")?;
                if member.role == *role {
                    return Err("role is not valid");
                }
                if *role == Role::Voter && !online {
                    return Err("does not answer");
                }
                if member.role == Role::Voter && lone {
                    return Err("the last voter");
                }
                member.role = *role;
            }
            Request::Remove(id) => {
                let lone = self.voters().count() == 1;
                let found = self.members.iter().position(|member| member.id == *id);
                let found = found.ok_or("not a member")?;
                if self.members[found].role == Role::Voter && lone {
                    return Err("the last voter");
                }
                self.members.remove(found);
            }
            Request::Transfer(id) => {
                let can = self.voters().any(|voter| voter.id == *id) && self.is_online(*id);
                if !can || self.leader == Some(*id) {
                    return Err("not a voter");
                }
                self.leader = Some(*id);
            }
        }
        self.check_members(request);
        Ok(())
    }

    /// Checks what must hold after every requested change.
    fn check_members(&self, request: &Request) {
        let context = || format!("{request:?}\n{:#?}", self.members);
        assert!(self.has_majority(), "no majority after {}", context());
        for (index, member) in self.members.iter().enumerate() {
            let rest = &self.members[index + 1..];
            let clash =
                |other: &&NodeInfo| other.id == member.id || other.address == member.address;
            assert!(
                rest.iter().find(clash).is_none(),
                "duplicate member: {}",
                context()
            );
            let owner = self.owners.get(&member.id);
            let owner = owner.map(|(index, _)| host_address(*index));
            assert_eq!(owner.as_ref(), Some(&member.address), "{}", context());
        }
    }

    fn apply(&mut self, event: &Event, host: usize) {
        match event {
            Event::Start if self.nodes[host].is_none() => self.start(host),
            Event::Crash | Event::LoseDisk => self.crash(host, matches!(event, Event::LoseDisk)),
            Event::Recover => {
                if let Some(node) = &mut self.nodes[host] {
                    (node.online, node.suspect) = (true, false);
                }
                self.elect(host);
            }
            Event::Elect => self.elect(host),
            Event::Join => self.join(host),
            Event::Assume => self.assume(host),
            Event::AdjustRoles => {
                self.adjust_roles();
            }
            Event::HandOver => self.hand_over(host),
            Event::Leave => {
                let node = self.nodes[host].as_mut();
                if let Some(node) =
                    node.filter(|node| node.online && node.progress == JoinProgress::Joined)
                {
                    node.leaving.get_or_insert(false);
                }
                self.leave(host);
            }
            Event::Start => {}
        }
    }

    /// Starts a node on an empty disk.
    fn start(&mut self, host: usize) {
        self.nodes[host] = Some(SimulatedNode {
            id: 0,
            online: true,
            suspect: false,
            progress: JoinProgress::Unidentified,
            leaving: None,
        });
        self.identify(host);
    }

    fn identify(&mut self, host: usize) {
        let list: Vec<String> = (0..HOSTS).map(host_address).collect();
        let mut decision = BootstrapDecision::new(&host_address(host), &list, InitialState::Auto);
        let others = (0..HOSTS).filter(|other| *other != host);
        let seen: Vec<(String, ProbeResult)> = others
            .map(|other| (host_address(other), self.probe(other)))
            .collect();
        match decision.next_step(&seen) {
            bootstrap::BootstrapStep::Join => {
                let id = self.next_id;
                self.next_id += 1;
                self.owners.insert(id, (host, self.disks[host]));
                let node = self.nodes[host].as_mut().expect("a running node");
                (node.id, node.progress) = (id, JoinProgress::Joining);
            }
            bootstrap::BootstrapStep::Wait => {}
            other => panic!("{other:?}, although a cluster exists: {seen:?}"),
        }
    }

    /// Returns what a probe of this host shows.
    fn probe(&self, host: usize) -> ProbeResult {
        match &self.nodes[host] {
            Some(node) if node.online && node.progress == JoinProgress::Unidentified => {
                ProbeResult::Fresh
            }
            Some(node) if node.online => {
                // A spare does not receive the log, so it knows no members.
                let has_log =
                    |member: &&NodeInfo| member.id == node.id && member.role != Role::Spare;
                if self.members.iter().any(|member| has_log(&member)) {
                    ProbeResult::Member {
                        ids: self.members.iter().map(|member| member.id).collect(),
                        leads: self.leader == Some(node.id),
                    }
                } else {
                    ProbeResult::Fresh
                }
            }
            _ => ProbeResult::Down("refused".to_owned()),
        }
    }

    /// Crashes a node, unless the cluster would lose its majority. The crate cannot prevent that.
    fn crash(&mut self, host: usize, disk: bool) {
        let Some(node) = self.nodes[host].clone().filter(|node| node.online) else {
            return;
        };
        self.nodes[host].as_mut().expect("a running node").online = false;
        if !self.has_majority() {
            self.nodes[host] = Some(node);
            return;
        }
        if disk {
            self.disks[host] += 1;
            self.start(host);
        } else if let Some(node) = &mut self.nodes[host] {
            node.suspect = true;
        }
        if self.leader == Some(node.id) {
            self.leader = None;
            self.elect(host);
        }
    }

    fn elect(&mut self, host: usize) {
        if self.leader.is_some_and(|leader| self.is_online(leader)) || !self.has_majority() {
            return;
        }
        let candidates: Vec<u64> = self
            .voters()
            .map(|voter| voter.id)
            .filter(|id| self.is_online(*id))
            .collect();
        self.leader = candidates.get(host % candidates.len().max(1)).copied();
    }

    fn join(&mut self, host: usize) {
        if self.nodes[host]
            .as_ref()
            .is_some_and(|node| node.progress == JoinProgress::Unidentified)
        {
            self.identify(host);
        }
        let wants = |node: &&SimulatedNode| node.online && node.progress == JoinProgress::Joining;
        let Some(id) = self.nodes[host].as_ref().filter(wants).map(|node| node.id) else {
            return;
        };
        match join::step(&self.members, (id, &host_address(host)), true) {
            join::JoinStep::Joined => {
                self.nodes[host].as_mut().expect("a running node").progress = JoinProgress::Joined;
            }
            join::JoinStep::Add => {
                self.send(&Request::Add(id, host_address(host)));
            }
            join::JoinStep::Replace(stale) => {
                if self.send(&Request::Remove(stale)) == Some(Ok(())) {
                    self.send(&Request::Add(id, host_address(host)));
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn assume(&mut self, host: usize) {
        let settled = |node: &&SimulatedNode| {
            node.online && node.progress == JoinProgress::Joined && node.leaving.is_none()
        };
        let Some(id) = self.nodes[host]
            .as_ref()
            .filter(settled)
            .map(|node| node.id)
        else {
            return;
        };
        if let Some(role) = assume(self.targets, id, &self.probed_members()) {
            self.send(&Request::Assign(id, role));
        }
    }

    /// Runs the leader's role decisions. Returns true if there is nothing left to change.
    fn adjust_roles(&mut self) -> bool {
        for _ in 0..4 + 2 * HOSTS {
            let Some(leader) = self.leader else {
                return false;
            };
            for node in self.nodes.iter_mut().flatten() {
                // A crashed node soon counts as offline.
                node.suspect = false;
            }
            let Some(change) = adjust(self.targets, leader, &self.probed_members()) else {
                return true;
            };
            let mut changed = false;
            for id in change.candidates {
                match self.send(&Request::Assign(id, change.role)) {
                    Some(Ok(())) => {
                        changed = true;
                        break;
                    }
                    Some(Err(_)) => {}
                    None => return false,
                }
            }
            if !changed {
                return false;
            }
        }
        panic!("roles do not settle: {:#?}", self.members);
    }

    /// Transfers role and leadership, like a node that stops.
    fn hand_over(&mut self, host: usize) {
        let Some(node) = self.nodes[host]
            .clone()
            .filter(|node| node.online && node.progress == JoinProgress::Joined)
        else {
            return;
        };
        let plan = handover(self.targets, node.id, &self.probed_members());
        let mut taken = false;
        if let Some((role, candidates)) = plan.role {
            taken = candidates
                .iter()
                .any(|id| self.send(&Request::Assign(*id, role)) == Some(Ok(())));
        }
        if self.leader == Some(node.id) {
            let moved = plan
                .leadership
                .iter()
                .any(|id| self.send(&Request::Transfer(*id)) == Some(Ok(())));
            if !moved {
                return;
            }
        }
        if taken && self.leader != Some(node.id) {
            self.send(&Request::Assign(node.id, Role::Spare));
        }
    }

    fn leave(&mut self, host: usize) {
        let Some(node) = self.nodes[host].clone().filter(|node| node.online) else {
            return;
        };
        let (Some(tried), Some(leader)) = (node.leaving, self.leader) else {
            return;
        };
        match leave::step(self.targets, node.id, leader, &self.probed_members(), tried) {
            Ok(leave::LeaveStep::Gone) => self.nodes[host] = None,
            Ok(leave::LeaveStep::Remove) => {
                self.send(&Request::Remove(node.id));
            }
            Ok(leave::LeaveStep::HandOver) => {
                self.hand_over(host);
                self.nodes[host].as_mut().expect("a running node").leaving = Some(true);
            }
            // The node stays a member and reports the reason.
            Err(_) => self.nodes[host].as_mut().expect("a running node").leaving = None,
        }
    }

    /// Runs all nodes without faults until the cluster has settled.
    fn settle(&mut self) {
        self.deliveries.clear();
        for host in 0..HOSTS {
            self.apply(&Event::Recover, host);
        }
        for _ in 0..ROUNDS {
            for host in 0..HOSTS {
                self.join(host);
                self.leave(host);
            }
            self.adjust_roles();
        }
        assert!(
            self.adjust_roles(),
            "roles still change: {:#?}",
            self.members
        );
        let mut members: Vec<u64> = self.members.iter().map(|member| member.id).collect();
        let mut running: Vec<u64> = self.nodes.iter().flatten().map(|node| node.id).collect();
        members.sort_unstable();
        running.sort_unstable();
        assert_eq!(members, running, "{:#?}\n{:#?}", self.members, self.nodes);
        assert!(
            self.nodes
                .iter()
                .flatten()
                .all(|node| node.progress == JoinProgress::Joined)
        );
        let size = self.members.len();
        let most = if size % 2 == 1 { size } else { size - 1 };
        let voters = self.targets.voters.min(most);
        assert_eq!(self.voters().count(), voters, "{:#?}", self.members);
    }
}

fn delivery() -> impl Strategy<Value = Delivery> {
    prop_oneof![
        3 => Just(Delivery::Answered),
        1 => Just(Delivery::Lost),
        2 => Just(Delivery::ReplyLost),
        1 => Just(Delivery::Repeated),
    ]
}

fn event() -> impl Strategy<Value = (Event, usize)> {
    let event = prop_oneof![
        3 => Just(Event::Start),
        2 => Just(Event::Crash),
        2 => Just(Event::Recover),
        1 => Just(Event::LoseDisk),
        1 => Just(Event::Elect),
        5 => Just(Event::Join),
        2 => Just(Event::Assume),
        4 => Just(Event::AdjustRoles),
        2 => Just(Event::HandOver),
        2 => Just(Event::Leave),
    ];
    (event, 0..HOSTS)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn long_tier_membership_settles_despite_lost_messages(
        voters in prop_oneof![Just(1_usize), Just(3), Just(5)],
        standbys in 0..3_usize,
        deliveries in prop::collection::vec(delivery(), 0..120),
        events in prop::collection::vec(event(), 0..120),
    ) {
        let two_node = TwoNode::StandBy;
        let mut cluster = SimulatedCluster::new(Targets { voters, standbys, two_node }, deliveries);
        for (event, host) in &events {
            cluster.apply(event, *host);
        }
        cluster.settle();
    }
}
