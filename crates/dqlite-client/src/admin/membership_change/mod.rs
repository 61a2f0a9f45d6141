//! The state machine of one membership change. No I/O.
//!
//! ```text
//! loop {
//!     match operation.next(..) {
//!         NextStep::FindLeader    => find the leader and its members, operation.seen(..)
//!         NextStep::Send(request) => send it to that leader, operation.answered(..)
//!         NextStep::Probe(nodes)  => check which nodes answer, operation.reached(..)
//!         NextStep::Pause(time)   => wait
//!         NextStep::Done          => return
//!     }
//! }
//! ```

mod quorum_check;

use std::time::{Duration, Instant};

use dqlite_proto::{Code, FailureKind, NodeInfo, Outcome, Request, Retry, Role};

use crate::address::Address;
use crate::error::{Error, ErrorKind, Result};
use crate::support::backoff::Backoff;
use quorum_check::{Precondition, QuorumCheck};

/// A requested change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    Add {
        id: u64,
        address: String,
        role: Role,
    },
    Assign {
        id: u64,
        role: Role,
    },
    Remove {
        id: u64,
    },
    /// Transfers leadership to this member, or to one that the leader chooses.
    Transfer {
        to: Option<u64>,
    },
}

/// A new voter must first catch up.
const PROMOTION_TIMEOUT: Duration = Duration::from_mins(1);
/// A leader drains for up to 5 s before it transfers.
const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(250);

impl MembershipChange {
    /// Adding a node. Servers crash if the id is 0, so it is never sent.
    pub(crate) fn add(id: u64, address: &str, role: Role) -> Result<Self> {
        Address::advertised(address)?;
        if id == 0 {
            return Err(Error::config(format!(
                "node {address} needs an id from 1 on, not 0"
            )));
        }
        let address = address.to_owned();
        Ok(Self::Add { id, address, role })
    }

    /// The timeout of the change.
    pub(crate) const fn timeout(&self) -> Duration {
        match self {
            Self::Add {
                role: Role::Voter, ..
            }
            | Self::Assign {
                role: Role::Voter, ..
            }
            | Self::Remove { .. } => PROMOTION_TIMEOUT,
            _ => TIMEOUT,
        }
    }

    /// The next missing request; `None` if the change is complete.
    fn missing(
        &self,
        members: &[NodeInfo],
        leader: &NodeInfo,
        first_leader: u64,
    ) -> Result<Option<Request<'_>>> {
        let member = |id: u64| members.iter().find(|member| member.id == id);
        match self {
            Self::Add { id, address, role } => match member(*id) {
                Some(known) if known.address != *address => Err(rejected(format!(
                    "id {id} belongs to {} already, not to {address}",
                    known.address
                ))),
                Some(known) if known.role == *role => Ok(None),
                Some(known) if is_last_voter(known, members) => Err(last_voter(known)),
                // Only a voter can lead, so leadership is transferred first.
                Some(_) if leader.id == *id => Ok(Some(Request::Transfer { id: 0 })),
                Some(_) => Ok(Some(Request::Assign {
                    id: *id,
                    role: *role,
                })),
                None => match members.iter().find(|member| member.address == *address) {
                    Some(known) => Err(rejected(format!(
                        "{address} belongs to id {} already; remove that one first",
                        known.id
                    ))),
                    None => Ok(Some(Request::Add { id: *id, address })),
                },
            },
            Self::Assign { id, role } => match member(*id) {
                None => Err(rejected(format!("no member has the id {id}"))),
                Some(known) if known.role == *role => Ok(None),
                Some(known) if is_last_voter(known, members) => Err(last_voter(known)),
                // Only a voter can lead, so leadership is transferred first.
                Some(_) if leader.id == *id => Ok(Some(Request::Transfer { id: 0 })),
                Some(_) => Ok(Some(Request::Assign {
                    id: *id,
                    role: *role,
                })),
            },
            Self::Remove { id } => match member(*id) {
                None => Ok(None),
                Some(known) if is_last_voter(known, members) => Err(last_voter(known)),
                Some(_) if leader.id == *id => Ok(Some(Request::Transfer { id: 0 })),
                Some(_) => Ok(Some(Request::Remove { id: *id })),
            },
            Self::Transfer { to: Some(id) } => match member(*id) {
                None => Err(rejected(format!("no member has the id {id}"))),
                Some(_) if leader.id == *id => Ok(None),
                Some(known) if known.role != Role::Voter => Err(rejected(format!(
                    "{} is a {} and cannot become the leader",
                    known.address, known.role
                ))),
                Some(_) => Ok(Some(Request::Transfer { id: *id })),
            },
            Self::Transfer { to: None } if leader.id != first_leader => Ok(None),
            Self::Transfer { to: None } if is_last_voter(leader, members) => {
                Err(rejected(format!(
                    "{} is the only voter; no other node can become the leader",
                    leader.address
                )))
            }
            Self::Transfer { to: None } => Ok(Some(Request::Transfer { id: 0 })),
        }
    }
}

fn is_last_voter(member: &NodeInfo, members: &[NodeInfo]) -> bool {
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    member.role == Role::Voter && voters.count() == 1
}

fn last_voter(member: &NodeInfo) -> Error {
    rejected(format!(
        "{} is the last voter; a cluster needs one",
        member.address
    ))
}

pub(super) fn rejected(text: String) -> Error {
    Error::new(ErrorKind::Rejected, text).with_outcome(Outcome::Refused, Retry::No)
}

/// The next action of the caller.
#[derive(Debug)]
pub(crate) enum NextStep<'c> {
    /// Find the leader and request the members.
    FindLeader,
    /// Send this request to the leader.
    Send(Request<'c>),
    /// Check which of these addresses answer.
    Probe(Vec<String>),
    /// Wait.
    Pause(Duration),
    /// The change is complete.
    Done,
}

/// A change in progress.
#[derive(Debug)]
pub(crate) struct ChangeOperation {
    change: MembershipChange,
    /// The leader at the start.
    first_leader: Option<u64>,
    seen: Option<(Vec<NodeInfo>, NodeInfo)>,
    pause: Option<Duration>,
    pauses: Backoff,
    last: Option<Error>,
    /// True if a request may have taken effect without a reply.
    doubtful: bool,
    quorum_check: QuorumCheck,
}

impl ChangeOperation {
    pub(crate) fn new(change: MembershipChange, seed: u64) -> Self {
        Self {
            change,
            first_leader: None,
            seen: None,
            pause: None,
            pauses: Backoff::new(PAUSE_FIRST, MAX_PAUSE, seed),
            last: None,
            doubtful: false,
            quorum_check: QuorumCheck::default(),
        }
    }

    /// Skips the quorum check if `force` is true.
    pub(crate) fn forced(mut self, force: bool) -> Self {
        if force {
            self.quorum_check = QuorumCheck::None;
        }
        self
    }

    /// Returns the next action, or an error if the deadline has passed or the change is impossible.
    pub(crate) fn next(&mut self, now: Instant, deadline: Instant) -> Result<NextStep<'_>> {
        if now >= deadline {
            return Err(self.late());
        }
        if let Some(pause) = self.pause.take() {
            return Ok(NextStep::Pause(pause.min(deadline - now)));
        }

        let Some((members, leader)) = self.seen.take() else {
            return Ok(NextStep::FindLeader);
        };
        let first_leader = *self.first_leader.get_or_insert(leader.id);
        let Some(request) = self.change.missing(&members, &leader, first_leader)? else {
            return Ok(NextStep::Done);
        };

        match self
            .quorum_check
            .before(&self.change, &request, &members, &leader)?
        {
            Precondition::No => Ok(NextStep::Send(request)),
            Precondition::Reach(nodes) => {
                self.seen = Some((members, leader));
                Ok(NextStep::Probe(nodes))
            }
            Precondition::Promote(id) => Ok(NextStep::Send(Request::Assign {
                id,
                role: Role::Voter,
            })),
        }
    }

    /// Records the reachable addresses.
    pub(crate) fn reached(&mut self, nodes: Vec<String>) {
        self.quorum_check = QuorumCheck::Seen(nodes);
    }

    /// Records the members that the leader at this address reported.
    pub(crate) fn seen(&mut self, members: Vec<NodeInfo>, leader: &str) {
        let known = members
            .iter()
            .find(|member| member.address == leader)
            .cloned();
        // This leader is not a member any more. It only accepts a TRANSFER.
        let leader = known.unwrap_or_else(|| NodeInfo {
            id: 0,
            address: leader.to_owned(),
            role: Role::Voter,
        });
        self.seen = Some((members, leader));
    }

    /// Records the result of a request. The members are then read again. Returns true if the leader
    /// must be searched for again.
    pub(crate) fn answered(&mut self, answer: Result<()>) -> Result<bool> {
        let moves = match self.change {
            MembershipChange::Transfer { .. } | MembershipChange::Remove { .. } => true,
            // The request may concern the leader itself.
            MembershipChange::Add { role, .. } | MembershipChange::Assign { role, .. } => {
                role != Role::Voter
            }
        };

        let Err(error) = answer else {
            return Ok(moves);
        };
        if self.quorum_check.give_up_promotion() {
            // The promotion was optional. The change continues without it.
            self.last = Some(error);
            return Ok(true);
        }

        let known = |text: &str| {
            error
                .failure()
                .is_some_and(|failure| failure.message == text)
        };
        let again = match error.failure_kind() {
            // The connection was lost. Reading the members shows the result.
            None => error.kind() != ErrorKind::Usage,
            Some(
                FailureKind::NotLeader
                | FailureKind::LeadershipLost
                | FailureKind::Busy
                | FailureKind::InProgress
                | FailureKind::Interrupted
                | FailureKind::Aborted
                | FailureKind::Raft,
            ) => true,
            Some(_) if error.code() != Some(Code::ERROR) => false,
            // The change may already be complete. Reading the members shows the result.
            Some(_) => {
                known("server role is not valid")
                    || known("server ID already in use")
                    || known("server address already in use")
                    || (known("server ID is not valid") && moves)
            }
        };
        if !again {
            return Err(error);
        }

        self.doubtful |= error.outcome() == Outcome::Unknown;
        let same = matches!(
            error.failure_kind(),
            Some(FailureKind::Busy | FailureKind::InProgress)
        );
        self.pause = Some(self.pauses.next(MAX_PAUSE).max(PAUSE_FIRST));
        self.last = Some(error);
        Ok(!same)
    }

    fn late(&mut self) -> Error {
        let seconds = self.change.timeout().as_secs();
        let why = self
            .last
            .take()
            .map_or_else(String::new, |error| format!(": {error}"));
        let text = format!("the membership change was not confirmed within {seconds} s{why}");
        let outcome = if self.doubtful {
            Outcome::Unknown
        } else {
            Outcome::Refused
        };
        // Changes can always be repeated, because they begin with reading the members.
        Error::new(ErrorKind::Timeout, text).with_outcome(outcome, Retry::Elsewhere)
    }
}

#[cfg(test)]
mod tests;
