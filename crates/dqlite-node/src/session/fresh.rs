//! Confirms the reads of a session at the level `fresh`; see [`dqlite_proto::fresh`].

use std::cell::Cell;
use std::sync::mpsc;
use std::time::Duration;

use dqlite_proto::fresh::MAX_ANSWER_AGE;
use dqlite_proto::{Code, Failure};
use dqlite_raft::{Confirmation, boot_time};
use dqlite_store::Connection;

use super::failures::failure;
use crate::replica::Replica;
use crate::status::counters::add;

/// Whether the reads of a session share a question to the leader. PURE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each read asks.
    #[default]
    Closed,
    /// The next read asks.
    Open,
    /// The leader has answered a question that was asked at this [`boot_time`], or later.
    Confirmed(Duration),
}

impl Scope {
    pub(crate) fn must_ask(self, now: Duration) -> bool {
        match self {
            Self::Closed | Self::Open => true,
            Self::Confirmed(asked) => now >= asked + MAX_ANSWER_AGE,
        }
    }

    /// The scope after the answer for a read that has arrived at this time.
    pub(crate) const fn after_answer(self, arrived: Duration) -> Self {
        match self {
            Self::Closed => Self::Closed,
            Self::Open | Self::Confirmed(_) => Self::Confirmed(arrived),
        }
    }
}

/// Waits until this node has all that a read must see.
pub(super) fn confirm_read(
    scope: &Cell<Scope>,
    replica: &Replica,
    connection: &Connection,
) -> Result<(), Failure> {
    // A transaction keeps the state of its first read, even while the node stops.
    if connection.has_read_state() {
        return Ok(());
    }
    check_available(replica)?;

    let arrived = boot_time();
    if !scope.get().must_ask(arrived) {
        return Ok(());
    }

    let confirmation = if !replica.raft.status().is_elected() {
        ask_leader(replica)
    } else if replica.wait_for_lease() {
        Confirmation::Confirmed
    } else {
        Confirmation::Refused
    };
    replica.reads.add_wait(boot_time().saturating_sub(arrived));

    match confirmation {
        Confirmation::Confirmed => {
            scope.set(scope.get().after_answer(arrived));
            Ok(())
        }
        // With this code, a client sends only this statement to the leader. With the other one, a
        // busy leader would get all reads of the machine for seconds.
        Confirmation::Late => Err(Failure {
            code: Code::READONLY,
            ..refuse("the leader has not confirmed its data in time", replica)
        }),
        Confirmation::Refused => Err(refuse("it lags, or has lost its leader", replica)),
    }
}

/// Refuses at once what this node could not confirm. A transaction must not begin here then: an
/// older leader could not continue it.
pub(super) fn check_available(replica: &Replica) -> Result<(), Failure> {
    if replica.freshness.is_stopping() {
        return Err(refuse("it stops", replica));
    }
    if !replica.raft.can_ask_leader() && !replica.raft.status().is_elected() {
        return Err(refuse("it follows no leader that confirms reads", replica));
    }
    Ok(())
}

fn ask_leader(replica: &Replica) -> Confirmation {
    let (done, answer) = mpsc::sync_channel(1);
    let reader = move |confirmation| {
        // The session may have stopped waiting.
        let _ = done.send(confirmation);
    };
    replica.raft.confirm_read(Box::new(reader));

    // Raft waits one timeout for the answer and one for the entries, unless its thread is blocked.
    let answer = answer.recv_timeout(replica.election_timeout() * 2);
    answer.unwrap_or(Confirmation::Refused)
}

fn refuse(why: &str, replica: &Replica) -> Failure {
    add(&replica.reads.refusals, 1);
    let message = format!("the node cannot answer a fresh read, because {why}; ask the leader");
    failure(Code::BUSY_STALE, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reads_of_a_scope_share_an_answer_and_only_for_a_while() {
        let (asked, moment) = (Duration::from_secs(9), Duration::from_millis(1));
        assert!(Scope::Closed.after_answer(asked).must_ask(asked));
        assert!(Scope::Open.must_ask(asked));

        let scope = Scope::Open.after_answer(asked);
        assert!(!scope.must_ask(asked + moment));
        assert!(scope.must_ask(asked + Duration::from_millis(100)));
    }
}
