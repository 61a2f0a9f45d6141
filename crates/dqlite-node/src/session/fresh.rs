//! Confirms the reads of a session at the level `fresh`; see [`dqlite_proto::fresh`].
//!
//! | the node | confirms a read |
//! |---|---|
//! | leads | by its lease |
//! | has a read permit | by itself, unless it must wait for an entry in doubt |
//! | has none | by a question to the leader |

use std::sync::mpsc;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Failure};
use dqlite_raft::{Confirmation, boot_time};
use dqlite_store::{Connection, Doubts, Trial};

use super::failures::failure;
use crate::replica::Replica;
use crate::status::counters::add;

/// Waits until this node has all that a read must see.
pub(super) fn confirm_read(replica: &Replica, connection: &Connection) -> Result<(), Failure> {
    // A transaction keeps the state of its first read, even while the node stops.
    if connection.has_read_state() {
        return Ok(());
    }
    check_available(replica)?;

    // A transaction keeps its state, so it must wait for each entry of its database.
    if let Some(trial) = confirm_or_try(replica, connection)? {
        wait_for_trial(replica, &trial)?;
    }
    Ok(())
}

/// Confirms a query that is alone in its transaction. With a trial, the query must
/// [try](Connection::try_query) that, or else [wait](wait_for_trial).
pub(super) fn confirm_query(
    replica: &Replica,
    connection: &Connection,
) -> Result<Option<Trial>, Failure> {
    check_available(replica)?;
    confirm_or_try(replica, connection)
}

/// Waits until the entries of a trial are applied, or known to be uncommitted.
pub(super) fn wait_for_trial(replica: &Replica, trial: &Trial) -> Result<(), Failure> {
    ask_leader(replica, Some(trial.last_index()))
}

/// Refuses at once what this node could not confirm. A transaction must not begin here then: an
/// upstream leader could not continue it.
pub(super) fn check_available(replica: &Replica) -> Result<(), Failure> {
    if replica.freshness.is_stopping() {
        return Err(refuse("it stops", replica));
    }
    if !replica.raft.can_ask_leader() && !replica.raft.status().is_elected() {
        return Err(refuse("it follows no leader that confirms reads", replica));
    }
    Ok(())
}

fn confirm_or_try(replica: &Replica, connection: &Connection) -> Result<Option<Trial>, Failure> {
    let arrived = boot_time();
    let status = replica.raft.status();
    if status.is_elected() {
        return wait_for_lease(replica, arrived).map(|()| None);
    }

    replica.raft.want_permit();
    let Some(permit) = status.permit_at(arrived) else {
        return ask_leader(replica, None).map(|()| None);
    };

    match connection.doubts(status.applied, permit.received) {
        Doubts::None => Ok(None),
        Doubts::Trial(trial) => Ok(Some(trial)),
        Doubts::Wait(index) => ask_leader(replica, Some(index)).map(|()| None),
    }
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

/// Waits for the leader's answer, or until this node has applied the entry at the index `enough`.
fn ask_leader(replica: &Replica, enough: Option<u64>) -> Result<(), Failure> {
    add(&replica.reads.without_permit, enough.is_none().into());

    let (began, (done, answer)) = (Instant::now(), mpsc::sync_channel(1));
    let reader = move |confirmation| {
        // The session may have stopped waiting.
        let _ = done.send(confirmation);
    };
    replica.raft.confirm_read(enough, Box::new(reader));

    // Raft waits one timeout for the answer and one for the entries, unless its thread is blocked.
    let answer = answer.recv_timeout(replica.election_timeout() * 2);
    end_wait(replica, began, answer.unwrap_or(Confirmation::Refused))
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

fn refuse(why: &str, replica: &Replica) -> Failure {
    add(&replica.reads.refusals, 1);
    let message = format!("the node cannot answer a fresh read, because {why}; ask the leader");
    failure(Code::BUSY_STALE, message)
}
