//! Keeps a node without a log from taking one under the id of a voter.
//!
//! Such a node cannot tell by itself whether it is new or has lost its files. It may have no list
//! of nodes, or a directory that still calls it a spare. But raft makes only a member a voter that
//! has the log. So a node that is a voter before it has accepted a stream has lost its data. It
//! cannot vote yet, because raft finds it in no list of members.
//!
//! A stand-by or spare may well be new. It has *forgotten* if the sender has had a message from it,
//! although it has no term: raft stores the term before it sends anything.

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::watch;

/// What a node without a log does with a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    /// The sender does not lead, so its list may be out of date.
    Refuse,
    /// The node needs a new id.
    DataLost,
}

/// Decides for the node `id` by the members that the sender lists. PURE.
pub(crate) fn judge(id: u64, members: &[NodeInfo], sender_leads: bool) -> Verdict {
    let votes = |member: &NodeInfo| member.id == id && member.role == Role::Voter;
    match (members.iter().any(votes), sender_leads) {
        (true, _) => Verdict::DataLost,
        (false, true) => Verdict::Accept,
        (false, false) => Verdict::Refuse,
    }
}

/// Knows whether this node has had its first stream.
#[derive(Debug)]
pub(crate) struct FirstStream(watch::Sender<State>);

#[derive(Debug)]
enum State {
    Awaited,
    /// The node has a log, or has accepted a stream that brings one.
    Accepted,
    /// These members count on data that the node does not have.
    DataLost(Vec<NodeInfo>),
}

impl FirstStream {
    pub(crate) fn new(has_log: bool) -> Self {
        let state = if has_log {
            State::Accepted
        } else {
            State::Awaited
        };
        Self(watch::Sender::new(state))
    }

    pub(crate) fn is_accepted(&self) -> bool {
        matches!(*self.0.borrow(), State::Accepted)
    }

    /// Judges a stream, unless another one has decided meanwhile. Returns true if it is accepted.
    pub(crate) fn admit(
        &self,
        id: u64,
        members: Vec<NodeInfo>,
        sender_leads: bool,
        has_forgotten: bool,
    ) -> bool {
        self.0.send_modify(|state| {
            if matches!(state, State::Awaited) {
                *state = match judge(id, &members, sender_leads) {
                    Verdict::Accept if !has_forgotten => State::Accepted,
                    Verdict::Refuse => State::Awaited,
                    Verdict::Accept | Verdict::DataLost => State::DataLost(members),
                };
            }
        });
        self.is_accepted()
    }

    /// Waits until a stream shows that the data is lost, and returns the members of its sender.
    pub(crate) async fn data_lost(&self) -> Vec<NodeInfo> {
        let mut states = self.0.subscribe();
        loop {
            if let State::DataLost(members) = &*states.borrow_and_update() {
                return members.clone();
            }
            // It cannot fail while this value has the sender.
            let _ = states.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_as(role: Role) -> Vec<NodeInfo> {
        let address = "a:1".to_owned();
        vec![NodeInfo {
            id: 7,
            address,
            role,
        }]
    }

    #[test]
    fn new_member_accepts_the_leader_and_may_then_vote() {
        let first = FirstStream::new(false);
        assert!(!first.admit(7, listed_as(Role::Spare), false, false));
        assert!(first.admit(7, listed_as(Role::StandBy), true, false));
        assert!(first.admit(7, listed_as(Role::Voter), false, false));
    }

    #[tokio::test]
    async fn voter_without_a_log_accepts_nobody() {
        let first = FirstStream::new(false);
        assert!(!first.admit(7, listed_as(Role::Voter), false, false));
        assert!(!first.admit(7, listed_as(Role::Spare), true, false));
        assert_eq!(first.data_lost().await, listed_as(Role::Voter));
    }
}
