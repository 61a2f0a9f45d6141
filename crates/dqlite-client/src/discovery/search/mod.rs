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

mod answers;
mod redirect_policy;
mod report;
mod rounds;

use std::time::{Duration, Instant};

use dqlite_proto::{NodeInfo, Role};

use crate::address::Address;
use crate::error::AttemptKind;
use crate::support::backoff::Backoff;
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
    /// The timeout of one probe, from connecting to the answer.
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
    /// The deadline.
    pub until: Instant,
    /// True if the members should be requested when the server knows no leader.
    pub ask_members: bool,
}

impl Probe {
    /// A probe that belongs to no search.
    pub(crate) fn single(address: Address, until: Instant) -> Self {
        Self {
            id: ProbeId::default(),
            address,
            until,
            ask_members: false,
        }
    }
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

    /// Replaces [`next`](Self::next) for a caller that asks each server once, and waits for all
    /// answers. The search has failed if this returns `None` while no probe runs.
    pub fn next_of_single_round(&mut self, now: Instant) -> Option<Probe> {
        if self.running() >= self.bounds.probes_max {
            return None;
        }
        self.begin_probe(now).or_else(|| {
            (self.running() == 0).then(|| self.ask_everybody())?;
            self.begin_probe(now)
        })
    }

    /// Returns true if waiting cannot help: with every server TLS failed, or it does not trust this
    /// machine, or the redirect policy rejected the leader that it named, or no server knows local
    /// reads.
    fn is_hopeless(&self) -> bool {
        let is_final = |candidate: &Candidate| {
            let last = candidate.last.as_ref().map(|(kind, ..)| kind);
            let is_final = matches!(
                last,
                Some(AttemptKind::Tls | AttemptKind::NotTrusted | AttemptKind::NoLocalReads)
            );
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

#[cfg(test)]
mod tests;
