//! The leader search as a state machine: no I/O, no clock.
//!
//! ```text
//! loop {
//!     match search.next(now) {
//!         Step::Probe(probe) => connect, without waiting
//!         Step::Wait(until)  => wait for a result until then; search.answered(id, .., now)
//!         Step::GiveUp       => return search.error(now)
//!     }
//! }
//! ```
//!
//! The last known leader is asked first, alone. If it does not answer within 300 ms, all servers
//! are asked at once: a frozen leader would otherwise cost four seconds although its successor may
//! lead after half a second. A server that names itself is the leader. A redirect is followed. If
//! no server leads, the search starts again after a random pause, until the deadline.

mod redirect_policy;
mod report;

use std::time::{Duration, Instant};

use dqlite_proto::{NodeInfo, Role};

use crate::address::Address;
use crate::backoff::Backoff;
use crate::error::AttemptKind;
pub(crate) use redirect_policy::RedirectPolicy;

/// Limits of a search.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The deadline; `None` if the caller cancels the search in another way.
    pub deadline: Option<Instant>,
    /// The maximum number of concurrent probes.
    pub probes_max: usize,
    /// The maximum number of consecutive redirects.
    pub hops_max: u8,
    /// The time limit of one probe, from connecting to the answer.
    pub probe_timeout: Duration,
    /// The seed for the random pauses.
    pub seed: u64,
}

impl Bounds {
    /// The default limits with this deadline.
    pub const fn until(deadline: Option<Instant>, seed: u64) -> Self {
        Self {
            deadline,
            probes_max: 10,
            hops_max: 3,
            probe_timeout: Duration::from_secs(4),
            seed,
        }
    }
}

/// The first and the longest pause. The first is short because a planned leadership transfer takes
/// only milliseconds. A process searches once for all its connections, so the requests stay few.
const PAUSE_FIRST: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Other servers are asked if a server is silent for this long.
const SILENT_SERVER_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest pause if a voter answers, because elections are short.
const MAX_ELECTION_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of addresses in a search. Further ones that servers name are ignored.
const MAX_CANDIDATES: usize = 1024;

/// The id of a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProbeId(usize);

/// A server to ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The id for [`Search::answered`].
    pub id: ProbeId,
    /// The address to connect to.
    pub address: Address,
    /// The time limit.
    pub until: Instant,
    /// True if the members should be requested when the server knows no leader.
    pub ask_members: bool,
}

/// The next action of the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start this probe, then call `next` again.
    Probe(Probe),
    /// Wait for a result, at most until this time.
    Wait(Option<Instant>),
    /// The deadline has passed.
    GiveUp,
}

/// The answer of a server that does not lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeAnswer {
    /// The address of another leader.
    Redirect(String),
    /// The server knows no leader. Holds the members if they were requested.
    NoLeader(Option<Vec<NodeInfo>>),
    /// The server gave no usable answer.
    Failed(AttemptKind, String),
}

/// The former name of [`ProbeAnswer`].
#[doc(hidden)]
pub type Answer = ProbeAnswer;

/// A search for the leader.
#[derive(Debug)]
pub struct Search {
    redirect_policy: Option<RedirectPolicy>,
    /// True if a node for local reads is wanted instead of the leader.
    is_local: bool,
    bounds: Bounds,
    started: Instant,
    candidates: Vec<Candidate>,
    /// True while only the last known leader is asked.
    asks_leader_only: bool,
    rounds: u32,
    pause: Option<Instant>,
    backoff: Backoff,
}

#[derive(Debug)]
struct Candidate {
    address: Address,
    role: Option<Role>,
    hops: u8,
    state: ProbeState,
    asked_members: bool,
    /// The server is a voter without a leader, so an election is expected.
    election_expected: bool,
    /// The server named a leader that the redirect policy rejects.
    redirect_rejected: bool,
    last: Option<(AttemptKind, String, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeState {
    /// Not yet part of this round.
    Idle,
    Waiting,
    Running(Instant),
    Done,
}

impl Search {
    /// Creates a search over `hosts` and `members`. `leader` is the last known leader.
    pub fn new(
        leader: Option<&Address>,
        members: &[NodeInfo],
        hosts: &[Address],
        bounds: Bounds,
        now: Instant,
    ) -> Self {
        let backoff = Backoff::new(PAUSE_FIRST, MAX_PAUSE, bounds.seed);
        let mut search = Self {
            redirect_policy: None,
            is_local: false,
            bounds,
            started: now,
            candidates: Vec::new(),
            asks_leader_only: leader.is_some(),
            rounds: 1,
            pause: None,
            backoff,
        };
        let sockets = hosts.iter().filter(|host| host.path().is_some());
        let behind = |leader| sockets.clone().find(|socket| socket.is_named(leader));
        let leader = leader.map(|leader| behind(leader).unwrap_or(leader));
        for host in leader.into_iter().chain(sockets.clone()) {
            search.add(host.clone(), None);
        }
        for role in [Role::Voter, Role::StandBy, Role::Spare] {
            search.learn(members.iter().filter(|member| member.role == role));
        }
        for host in hosts {
            search.add(host.clone(), None);
        }
        for (at, candidate) in search.candidates.iter_mut().enumerate() {
            let waits = at == 0 || !search.asks_leader_only;
            candidate.state = if waits {
                ProbeState::Waiting
            } else {
                ProbeState::Idle
            };
        }
        search
    }

    /// Applies a policy to all addresses that servers name from now on.
    pub(crate) fn set_redirect_policy(&mut self, policy: Option<RedirectPolicy>) {
        self.redirect_policy = policy;
    }

    /// Searches a node for local reads instead of the leader.
    pub(crate) const fn set_local(&mut self, is_local: bool) {
        self.is_local = is_local;
    }

    fn permits(&self, address: &Address) -> bool {
        let is_known = |candidate: &Candidate| candidate.address == *address;
        let policy = self.redirect_policy.as_ref();
        policy.is_none_or(|policy| {
            self.candidates.iter().any(is_known) || policy.accepts(address.as_str())
        })
    }

    /// Returns the next action. Call it after each started probe, each result and each wait.
    pub fn next(&mut self, now: Instant) -> Step {
        loop {
            if self.bounds.deadline.is_some_and(|deadline| deadline <= now) {
                return Step::GiveUp;
            }
            if let Some(pause) = self.pause {
                if now < pause {
                    let deadline = self.bounds.deadline.unwrap_or(pause);
                    return Step::Wait(Some(pause.min(deadline)));
                }
                self.begin_round();
            }
            let running = self.running();
            if running < self.bounds.probes_max
                && let Some(probe) = self.begin_probe(now)
            {
                return Step::Probe(probe);
            }
            if let Some(wait) = self.wait_for_round(now) {
                return wait;
            }
            if self.is_hopeless() {
                return Step::GiveUp;
            }
            self.end_round(now);
        }
    }

    /// Returns true if waiting cannot help: with every server TLS failed, or the redirect policy
    /// rejected the leader that it named, or no server knows local reads.
    fn is_hopeless(&self) -> bool {
        let is_final = |candidate: &Candidate| {
            let last = candidate.last.as_ref().map(|(kind, ..)| kind);
            let is_final = matches!(last, Some(AttemptKind::Tls | AttemptKind::NoLocalReads));
            candidate.redirect_rejected || is_final
        };
        !self.asks_leader_only
            && !self.candidates.is_empty()
            && self.candidates.iter().all(is_final)
    }

    /// Continues a search that was given up: takes over its addresses and failures.
    pub(crate) fn inherit(&mut self, other: &Self) {
        self.rounds = self.rounds.saturating_add(other.rounds);
        for theirs in &other.candidates {
            if !self.permits(&theirs.address) {
                continue;
            }
            let Some(at) = self.add(theirs.address.clone(), theirs.role) else {
                continue;
            };
            if let Some(ours) = self.candidates.get_mut(at) {
                ours.last.clone_from(&theirs.last);
                ours.asked_members |= theirs.asked_members;
                if !self.asks_leader_only {
                    ours.state = ProbeState::Waiting;
                }
            }
        }
    }

    /// Returns true if all servers are asked, not only the last known leader.
    pub const fn is_wide(&self) -> bool {
        !self.asks_leader_only
    }

    /// Returns true if the last known leader was asked, and no other server.
    pub(crate) fn has_asked_leader_only(&self) -> bool {
        let leader = self.candidates.first();
        self.asks_leader_only && leader.is_some_and(|leader| leader.state != ProbeState::Waiting)
    }

    /// Records the result of a probe.
    pub fn answered(&mut self, id: ProbeId, answer: ProbeAnswer, now: Instant) {
        let Some(candidate) = self.candidates.get_mut(id.0) else {
            return;
        };
        let ProbeState::Running(since) = candidate.state else {
            return;
        };
        candidate.state = ProbeState::Done;
        let elapsed = now.saturating_duration_since(since);
        let (kind, text) = match answer {
            ProbeAnswer::Failed(kind, text) => (kind, text),
            ProbeAnswer::NoLeader(members) => self.no_leader(id, members),
            ProbeAnswer::Redirect(to) => self.redirect(id, to),
        };
        // A probe that the end of the search has cut off says less than the one before it.
        let is_cut_off = kind == AttemptKind::Timeout
            && self.bounds.deadline.is_some_and(|deadline| now >= deadline);
        if let Some(candidate) = self.candidates.get_mut(id.0)
            && !(is_cut_off && candidate.last.is_some())
        {
            candidate.last = Some((kind, text, elapsed));
        }
    }
}

/// Rounds.
impl Search {
    fn begin_probe(&mut self, now: Instant) -> Option<Probe> {
        let waiting = |candidate: &Candidate| candidate.state == ProbeState::Waiting;
        // Servers that were named as the leader come first, then the order of the list.
        let hops = self
            .candidates
            .iter()
            .filter(|c| waiting(c))
            .map(|c| c.hops)
            .max()?;
        let next = |candidate: &Candidate| waiting(candidate) && candidate.hops == hops;
        let at = self.candidates.iter().position(next)?;
        let candidate = self.candidates.get_mut(at)?;
        candidate.state = ProbeState::Running(now);
        let until = now + self.bounds.probe_timeout;
        Some(Probe {
            id: ProbeId(at),
            address: candidate.address.clone(),
            until: self
                .bounds
                .deadline
                .map_or(until, |deadline| deadline.min(until)),
            ask_members: !candidate.asked_members,
        })
    }

    fn running(&self) -> usize {
        let runs = |candidate: &&Candidate| matches!(candidate.state, ProbeState::Running(_));
        self.candidates.iter().filter(runs).count()
    }

    /// Waits for the results of this round; `None` if the round is over. A late result still
    /// counts, but the search no longer waits for it.
    fn wait_for_round(&self, now: Instant) -> Option<Step> {
        let begun = self
            .candidates
            .iter()
            .filter_map(|candidate| match candidate.state {
                ProbeState::Running(since) => Some(since),
                _ => None,
            });
        let until = begun.max()? + SILENT_SERVER_TIMEOUT;
        let deadline = self.bounds.deadline;
        if now < until {
            return Some(Step::Wait(deadline.into_iter().chain([until]).min()));
        }
        let rests =
            |candidate: &Candidate| matches!(candidate.state, ProbeState::Done | ProbeState::Idle);
        let anybody = self.candidates.iter().any(rests);
        (!anybody).then_some(Step::Wait(deadline))
    }

    /// Ends a round: asks all servers if only the last known leader was asked, else pauses.
    fn end_round(&mut self, now: Instant) {
        if self.asks_leader_only {
            self.ask_everybody();
            return;
        }
        let election = self
            .candidates
            .iter()
            .any(|candidate| candidate.election_expected);
        let cap = if election {
            // A pause makes the failover at most a quarter longer.
            (now.saturating_duration_since(self.started) / 4).clamp(PAUSE_FIRST, MAX_ELECTION_PAUSE)
        } else {
            MAX_PAUSE
        };
        self.pause = Some(now + self.backoff.next(cap).max(Duration::from_millis(1)));
    }

    fn ask_everybody(&mut self) {
        self.asks_leader_only = false;
        for candidate in &mut self.candidates {
            if candidate.state == ProbeState::Idle {
                candidate.state = ProbeState::Waiting;
            }
        }
    }

    fn begin_round(&mut self) {
        self.pause = None;
        self.rounds = self.rounds.saturating_add(1);
        for candidate in &mut self.candidates {
            candidate.hops = 0;
            candidate.election_expected = false;
            candidate.redirect_rejected = false;
            if !matches!(candidate.state, ProbeState::Running(_)) {
                candidate.state = ProbeState::Waiting;
            }
        }
    }
}

/// Handling of answers.
impl Search {
    fn no_leader(&mut self, id: ProbeId, members: Option<Vec<NodeInfo>>) -> (AttemptKind, String) {
        if let Some(members) = &members {
            self.learn(members.iter());
        }
        if !self.asks_leader_only {
            self.ask_everybody();
        }
        let Some(candidate) = self.candidates.get_mut(id.0) else {
            return (AttemptKind::NoLeader, String::new());
        };
        candidate.asked_members |= members.is_some();
        if members.is_some_and(|members| members.is_empty()) {
            let text = "is not part of a cluster yet".to_owned();
            return (AttemptKind::NotVoter, text);
        }
        if let Some(role @ (Role::StandBy | Role::Spare)) = candidate.role {
            return (AttemptKind::NotVoter, format!("knows no leader ({role})"));
        }
        candidate.election_expected = true;
        let text = "knows no leader (voter, election under way)".to_owned();
        (AttemptKind::NoLeader, text)
    }

    fn redirect(&mut self, id: ProbeId, to: String) -> (AttemptKind, String) {
        let hops = self.candidates.get(id.0).map_or(0, |from| from.hops);
        let address = match Address::advertised(&to) {
            Ok(address) => address,
            Err(error) => {
                return (
                    AttemptKind::NotDqlite,
                    format!("names an invalid leader: {error}"),
                );
            }
        };
        if !self.permits(&address) {
            if let Some(candidate) = self.candidates.get_mut(id.0) {
                candidate.redirect_rejected = true;
            }
            let text = format!("redirect to {to} rejected by the redirect policy");
            return (AttemptKind::Rejected, text);
        }
        let text = format!("says {to} leads");
        let hops = hops.saturating_add(1);
        if hops > self.bounds.hops_max {
            return (
                AttemptKind::Redirected { to },
                format!("{text}, too many redirects"),
            );
        }
        if let Some(candidate) = self.candidates.get_mut(id.0) {
            // If that leader is dead, its followers will soon hold an election.
            candidate.election_expected = true;
        }
        let known = self.add(address, None);
        if let Some(target) = known.and_then(|at| self.candidates.get_mut(at))
            && matches!(target.state, ProbeState::Idle | ProbeState::Waiting)
        {
            target.hops = hops;
            target.state = ProbeState::Waiting;
        }
        (AttemptKind::Redirected { to }, text)
    }

    /// Adds members and stores their roles.
    fn learn<'m>(&mut self, members: impl Iterator<Item = &'m NodeInfo>) {
        for member in members {
            if let Ok(address) = Address::advertised(&member.address)
                && self.permits(&address)
            {
                self.add(address, Some(member.role));
            }
        }
    }

    /// Returns the index of an address and adds it if it is new. A configured Unix socket stands
    /// for the address of its node, so that the node is always reached through the socket.
    fn add(&mut self, address: Address, role: Option<Role>) -> Option<usize> {
        let exactly = self.candidates.iter().position(|c| c.address == address);
        let behind = |c: &Candidate| c.address.path().is_some() && c.address.is_named(&address);
        let known = exactly.or_else(|| self.candidates.iter().position(behind));
        if let Some(at) = known {
            let candidate = self.candidates.get_mut(at)?;
            candidate.role = role.or(candidate.role);
            return known;
        }
        if self.candidates.len() >= MAX_CANDIDATES {
            return None;
        }
        self.candidates.push(Candidate {
            address,
            role,
            hops: 0,
            state: ProbeState::Idle,
            asked_members: false,
            election_expected: false,
            redirect_rejected: false,
            last: None,
        });
        Some(self.candidates.len() - 1)
    }
}

#[cfg(test)]
mod tests;
