//! Confirms the reads of a session at the level `fresh`; see [`dqlite_proto::fresh`].
//!
//! | the node | confirms a read |
//! |---|---|
//! | leads | by its lease |
//! | has a read permit | by itself, after it has tried or applied the entries in doubt |
//! | has none, or an entry stays in doubt | by a question to the leader |

use std::cell::Cell;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use dqlite_proto::fresh::MAX_ANSWER_AGE;
use dqlite_proto::{Code, Failure};
use dqlite_raft::{Confirmation, boot_time};
use dqlite_store::{Connection, Doubts, Trial};

use super::failures::failure;
use crate::replica::Replica;
use crate::status::counters::add;

/// A read waits this long for an entry in doubt, and then asks the leader. The leader can answer
/// while slow disks keep the entry from its commit, and the answer tells whether this node lags.
pub(crate) const DOUBT_TIMEOUT: Duration = Duration::from_millis(30);

/// Whether the reads of a session share a confirmation. PURE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each read is confirmed.
    #[default]
    Closed,
    /// The next read is confirmed.
    Open,
    /// The node has all commits before this [`boot_time`].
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

    // A transaction or a scope keeps its state, so it must wait for each entry of its database.
    if let Some(trial) = confirm_or_try(replica, connection, arrived)? {
        wait_for_trial(replica, &trial)?;
    }
    scope.set(scope.get().after_answer(arrived));
    Ok(())
}

/// Confirms a query that is alone in its transaction, and in no scope. With a trial, the query must
/// [try](Connection::try_query) that, or else [wait](wait_for_trial).
pub(super) fn confirm_query(
    replica: &Replica,
    connection: &Connection,
) -> Result<Option<Trial>, Failure> {
    check_available(replica)?;
    confirm_or_try(replica, connection, boot_time())
}

/// Waits until the entries of a trial are in doubt no more.
pub(super) fn wait_for_trial(replica: &Replica, trial: &Trial) -> Result<(), Failure> {
    let began = Instant::now();
    let confirmation = match wait_for_entry(replica, trial.last_index(), began) {
        Some(_) => Confirmation::Confirmed,
        None => ask_leader(replica),
    };
    end_wait(replica, began, confirmation)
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

fn confirm_or_try(
    replica: &Replica,
    connection: &Connection,
    arrived: Duration,
) -> Result<Option<Trial>, Failure> {
    let status = replica.raft.status();
    if status.is_elected() {
        return wait_for_lease(replica, arrived).map(|()| None);
    }

    replica.raft.want_permit();
    let Some(permit) = status.permit_at(arrived) else {
        let began = Instant::now();
        return end_wait(replica, began, ask_leader(replica)).map(|()| None);
    };

    // Each round applies an entry up to the last one of the permit, so the loop ends.
    let (mut applied, mut began) = (status.applied, None);
    let trial = loop {
        let index = match connection.doubts(applied, permit.received) {
            Doubts::None => break None,
            Doubts::Trial(trial) => break Some(trial),
            Doubts::Wait(index) => index,
        };

        let began = *began.get_or_insert_with(Instant::now);
        match wait_for_entry(replica, index, began) {
            Some(index) => applied = index,
            None => return end_wait(replica, began, ask_leader(replica)).map(|()| None),
        }
    };

    if let Some(began) = began {
        replica.reads.add_wait(began.elapsed());
    }
    Ok(trial)
}

fn wait_for_lease(replica: &Replica, arrived: Duration) -> Result<(), Failure> {
    if replica.raft.use_lease(arrived) {
        return Ok(());
    }

    let began = Instant::now();
    let confirmation = if replica.wait_for_lease() {
        Confirmation::Confirmed
    } else {
        Confirmation::Refused
    };
    end_wait(replica, began, confirmation)
}

/// Returns the last applied index once the node has applied this one; `None` if that takes long.
fn wait_for_entry(replica: &Replica, index: u64, began: Instant) -> Option<u64> {
    let deadline = began + DOUBT_TIMEOUT;
    let status = replica.raft.wait_for(deadline, |it| it.applied >= index)?;
    Some(status.applied)
}

/// Counts a wait, and refuses the read unless it is confirmed.
fn end_wait(replica: &Replica, began: Instant, confirmation: Confirmation) -> Result<(), Failure> {
    replica.reads.add_wait(began.elapsed());

    match confirmation {
        Confirmation::Confirmed => Ok(()),
        // With this code, a client sends only this statement to the leader. With the other one, a
        // busy leader would get all reads of the machine for seconds.
        Confirmation::Late => Err(Failure {
            code: Code::READONLY,
            ..refuse("the leader has not confirmed its data in time", replica)
        }),
        Confirmation::Refused => Err(refuse("it lags, or has lost its leader", replica)),
    }
}

fn ask_leader(replica: &Replica) -> Confirmation {
    add(&replica.reads.questions, 1);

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
