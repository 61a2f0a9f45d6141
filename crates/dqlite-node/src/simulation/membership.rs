//! Lets servers take an id, join and leave, and lets the leader assign the roles.

use std::sync::mpsc;
use std::time::Duration;

use dqlite_proto::{Metadata, NodeInfo, Role};
use dqlite_raft::{Change, Error, Peer, State};

use super::scenario::{Ids, SERVERS};
use super::server::{Duty, Server};
use super::{Phase, Step, World};
use crate::membership::join::{self, ClusterView, IdUse, JoinStep};
use crate::membership::member_health::MemberProbes;
use crate::membership::roles::{RuleFinding, Targets};
use crate::membership::vacancy::Vacancy;
use crate::peer::first_stream::{Verdict, judge};
use crate::storage::data_dir::BOOTSTRAP_IDS;
use crate::storage::raft_log::raft_role;

/// The longest pause between two rounds, while the cluster forms and afterwards.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
const INTERVAL: Duration = Duration::from_millis(300);
/// The option `node_id` of the first server; each further one has the next number.
const FIRST_NODE_ID: u64 = 10;

/// What the membership loop of a process remembers.
pub(super) struct Membership {
    probes: MemberProbes,
    vacancy: Vacancy,
    /// The change that it has asked for, and its result.
    asked: Option<(Change, mpsc::Receiver<Result<(), Error>>)>,
}

impl World {
    /// Puts an empty server into service. The first one creates the cluster.
    pub(super) fn install(&mut self, server: usize) {
        let is_first = self.servers.iter().all(|it| it.duty == Duty::Unused);
        self.servers[server].duty = Duty::Member;
        self.servers[server].id = is_first.then_some(BOOTSTRAP_IDS[1]);
        self.turn_on(server);
    }

    pub(super) fn begin_membership(&mut self, server: usize) {
        self.memberships[server] = Some(Membership {
            probes: MemberProbes::default(),
            vacancy: Vacancy::new(Targets::from(&self.scenario.config), self.offline_after()),
            asked: None,
        });
        self.plan_step(Duration::ZERO, server, Step::Membership);
    }

    /// Makes one round.
    pub(super) fn maintain_membership(&mut self, server: usize) {
        let is_forming = self.phase == Phase::Forming;
        let pause = self.draw_time(if is_forming { FIRST_INTERVAL } else { INTERVAL });
        self.plan_step(pause, server, Step::Membership);
        let Some(id) = self.servers[server].id else {
            return self.identify(server);
        };
        let is_removed = self.servers[server]
            .role_among(&self.history.members)
            .is_none();
        if self.servers[server].duty == Duty::Leaving && is_removed {
            self.servers[server].duty = Duty::Unused;
            self.turn_off(server, Duration::ZERO);
            return self.erase(server);
        }
        let mut state = self.memberships[server].take().expect("the process runs");
        if self.has_no_request(server, &mut state)
            && let Some(leader) = self.find_leader(server)
            && let Some(change) = self.next_change((server, id), leader, &mut state)
        {
            self.trace(format_args!("server {server} asks {leader} for {change:?}"));
            let (done, result) = mpsc::channel();
            let report = Box::new(move |changed| drop(done.send(changed)));
            let raft = &self.servers[leader].running().raft;
            raft.change(change.clone(), report);
            state.asked = Some((change, result));
            self.settle(leader);
        }
        self.memberships[server] = Some(state);
    }

    /// Gives an empty server its configured id if that is safe, and else a new one.
    fn identify(&mut self, server: usize) {
        let configured = FIRST_NODE_ID + server as u64;
        let answers: Vec<ClusterView> = self.reachable(server).map(|(_, it)| answer(it)).collect();
        let found = join::id_use(&answers, (configured, &self.servers[server].address));
        let id = match (self.scenario.ids, found) {
            (Ids::Unchecked, _) | (Ids::Configured, IdUse::Free) => configured,
            (Ids::Drawn, _) | (Ids::Configured, IdUse::Lost) => self.new_id(),
            (Ids::Configured, IdUse::Taken(_) | IdUse::Unknown) => return,
        };
        self.trace(format_args!("server {server} takes the id {id}"));
        self.servers[server].id = Some(id);
        self.start_raft(server, id);
    }

    /// Returns true if a server takes the messages of this sender.
    pub(super) fn accepts_stream(&mut self, server: usize, sender: &Peer) -> bool {
        let process = self.servers[server].running();
        let id = process.own.id;
        if process.has_stream {
            return true;
        }
        let Some(sender) = self
            .reach(server, &sender.address)
            .map(|it| &self.servers[it])
        else {
            return false;
        };
        let verdict = judge(id, &sender.members(), sender.status().is_elected());
        self.servers[server].running().has_stream = verdict == Verdict::Accept;
        if verdict == Verdict::DataLost {
            self.turn_off(server, Duration::ZERO);
            self.servers[server].id = Some(self.new_id());
        }
        verdict == Verdict::Accept
    }

    const fn new_id(&self) -> u64 {
        FIRST_NODE_ID + SERVERS as u64 + self.planned
    }

    /// Takes the result of the last change. Returns false while there is none.
    fn has_no_request(&self, server: usize, state: &mut Membership) -> bool {
        let Some((change, result)) = &state.asked else {
            return true;
        };
        match (change, result.try_recv()) {
            (_, Err(mpsc::TryRecvError::Empty)) => return false,
            (Change::Assign(id, _), Ok(Err(Error::NotCaughtUp))) => {
                state
                    .probes
                    .exclude(*id, self.servers[server].instant(self.now));
            }
            _ => {}
        }
        state.asked = None;
        true
    }

    fn next_change(
        &self,
        (server, id): (usize, u64),
        leader: usize,
        state: &mut Membership,
    ) -> Option<Change> {
        let (own, members) = (&self.servers[server], self.servers[leader].members());
        state.vacancy.observe(&members, None, own.instant(self.now));
        if own.duty == Duty::Leaving {
            return own.role_among(&members).map(|_| Change::Remove(id));
        }
        match join::step(&members, (id, &own.address), true) {
            JoinStep::Add => Some(Change::Add(Peer {
                id,
                address: own.address.clone(),
            })),
            JoinStep::Replace(stale) => Some(Change::Remove(stale)),
            JoinStep::Joined if leader == server => self.next_role((server, id), &members, state),
            JoinStep::Joined | JoinStep::Taken(_) | JoinStep::Wait => None,
        }
    }

    fn next_role(
        &self,
        (leader, id): (usize, u64),
        members: &[NodeInfo],
        state: &mut Membership,
    ) -> Option<Change> {
        let now = self.servers[leader].instant(self.now);
        state.probes.keep(members);
        for member in members {
            let reached = self.reach(leader, &member.address);
            let answers = reached.is_some_and(|it| self.servers[it].process.is_some());
            state
                .probes
                .note(member.id, answers.then(Metadata::default), now);
        }
        let health = state.probes.members(members, self.offline_after(), now);
        let Some(RuleFinding::Asks(change)) = state.vacancy.explain(id, &health, now).pop() else {
            return None;
        };
        Some(Change::Assign(
            *change.candidates.first()?,
            raft_role(change.role),
        ))
    }

    /// A server that says that it leads. Each asks itself first.
    fn find_leader(&self, server: usize) -> Option<usize> {
        let leaders = self
            .reachable(server)
            .filter(|(_, it)| it.status().is_elected());
        leaders.map(|(it, _)| it).min_by_key(|it| *it != server)
    }

    fn reachable(&self, from: usize) -> impl Iterator<Item = (usize, &Server)> {
        let reached = move |to: usize| self.reach(from, &self.servers[to].address);
        (0..SERVERS)
            .filter_map(reached)
            .map(|to| (to, &self.servers[to]))
    }

    fn offline_after(&self) -> Duration {
        Duration::from_secs_f64(self.scenario.config.offline_after)
    }

    /// Returns true if writes work, and the used servers are the members, with all their roles.
    pub(super) fn is_complete(&self) -> bool {
        let used = self.servers.iter().filter(|it| it.duty != Duty::Unused);
        let members = used.clone().count();

        // Four members of a cluster that wants five voters keep the three or four that they have.
        let (voters, wanted) = (self.history.voters(), self.scenario.config.voters as usize);
        let has_its_voters = match members {
            0..=2 => voters == 1,
            4 if wanted == 5 => voters >= 3,
            _ => voters == wanted.min(members),
        };

        self.history.has_new_writes()
            && self.history.members.len() == members
            && has_its_voters
            && used
                .clone()
                .all(|it| it.duty == Duty::Member && self.holds_data(it))
            && used.clone().all(|it| it.members() == self.history.members)
    }

    /// Returns true if all replicas have applied all that a client has seen, and the same.
    pub(super) fn is_caught_up(&self) -> bool {
        let holders = self.servers.iter().filter(|it| self.holds_data(it));
        let mut states = holders.map(Server::status);
        let Some(leader) = states.clone().find(|it| it.state == State::Leader) else {
            return false;
        };
        let position = self.history.position.max(leader.log_end());
        states.all(|it| it.applied == position)
    }

    pub(super) fn holds_data(&self, server: &Server) -> bool {
        let role = server.role_among(&self.history.members);
        matches!(role, Some(Role::Voter | Role::StandBy))
    }
}

/// Only a voter names a leader.
fn answer(server: &Server) -> ClusterView {
    let members = server.members();
    let votes = server.role_among(&members) == Some(Role::Voter);
    let leader = server
        .process
        .as_ref()
        .and_then(|it| it.raft.topology().leader);
    ClusterView {
        address: server.address.clone(),
        leader: leader.filter(|_| votes).map(|leader| leader.address),
        members,
    }
}
