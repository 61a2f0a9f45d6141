//! Decides whether this node may answer a statement now, by the consistency level of the session.

use std::time::{Duration, Instant};

use dqlite_proto::encoding::Reader;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, DecodeError, Failure, LogPosition};
use dqlite_raft::{State, Status};
use dqlite_store::rusqlite::{MAIN_DB, TransactionState};
use dqlite_store::{Access, Connection, Trial};
use tokio::runtime::Handle;

use super::failures::{dropped, failure, not_leader, read_only};
use super::fresh;
use super::statements::{first_statement, is_blank};
use super::verbs::kind;
use crate::replica::Replica;

/// A new leader applies the entries of its predecessor within this time, unless they are huge.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a reply waits for the age of the data if it is unknown.
const FIRST_AGE_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest wait that a client can ask for.
const MAX_WAIT: Duration = Duration::from_mins(10);

pub(super) enum Consistency {
    /// The node leads, and has its lease.
    Leader,
    /// Any node answers that meets the needs of the client.
    Local(Needs),
    /// Any node answers that can confirm its data.
    Fresh,
}

/// What a request is about. At the level `fresh`, only data is worth a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Data,
    /// A PREPARE. The statement is confirmed when it runs, and is prepared again if necessary.
    Preparation,
    Begin,
    /// A savepoint, or the end of a transaction.
    OpenTransaction,
}

/// What a node must have applied before it answers at level `local`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    index: u64,
    max_age: Option<Duration>,
    timeout: Duration,
}

impl Consistency {
    pub(super) fn of(access: Access) -> Self {
        match access {
            Access::ReadWrite | Access::LeaderReadOnly => Self::Leader,
            Access::ReadOnly => Self::Local(Needs::default()),
            Access::Fresh => Self::Fresh,
        }
    }

    pub(super) const fn is_fresh(&self) -> bool {
        matches!(self, Self::Fresh)
    }

    /// Refuses a text without results that this level does not run.
    pub(super) fn subject_of_exec(&self, sql: &str) -> Result<Subject, Failure> {
        match self {
            Self::Leader => Ok(Subject::Data),
            Self::Local(_) => Err(read_only()),
            Self::Fresh => match kind(sql) {
                _ if !is_blank(first_statement(sql).1) => Err(read_only()),
                StatementKind::Begin => Ok(Subject::Begin),
                kind if kind.controls_transaction() => Ok(Subject::OpenTransaction),
                _ => Err(read_only()),
            },
        }
    }

    /// Waits until the node may answer.
    pub(super) fn confirm(
        &self,
        subject: Subject,
        replica: &Replica,
        connection: &Connection,
        runtime: &Handle,
    ) -> Result<(), Failure> {
        self.check_database(replica, connection, runtime)?;

        match self {
            Self::Leader => confirm_leader(replica, connection),
            Self::Local(needs) => needs.meet(replica, runtime),
            Self::Fresh => match subject {
                Subject::Data => fresh::confirm_read(replica, connection),
                Subject::Begin => fresh::check_available(replica),
                // A virtual table reads while it is connected, and a transaction keeps that state.
                Subject::Preparation if !connection.sqlite().is_autocommit() => {
                    fresh::confirm_read(replica, connection)
                }
                Subject::Preparation | Subject::OpenTransaction => Ok(()),
            },
        }
    }

    /// The same for a query outside a transaction, which can be tried instead of waiting.
    pub(super) fn confirm_query(
        &self,
        replica: &Replica,
        connection: &Connection,
        runtime: &Handle,
    ) -> Result<Option<Trial>, Failure> {
        if !self.is_fresh() {
            self.confirm(Subject::Data, replica, connection, runtime)?;
            return Ok(None);
        }

        self.check_database(replica, connection, runtime)?;
        fresh::confirm_query(replica, connection)
    }

    /// Sets the needs of a POSITION, unless it has none, and waits until they are met.
    pub(super) fn require(
        &mut self,
        new: Needs,
        replica: &Replica,
        runtime: &Handle,
    ) -> Result<(), Failure> {
        let Self::Local(needs) = self else {
            return Ok(());
        };
        if new == Needs::default() {
            return Ok(());
        }

        // The needs stay even if they are not met now. They also hold for the later statements.
        *needs = new;
        new.meet(replica, runtime)?;

        // A node that was just asked for the first time soon knows its age.
        let deadline = Instant::now() + new.timeout.min(FIRST_AGE_TIMEOUT);
        wait_until_fresh(replica, runtime, Duration::MAX, deadline);
        Ok(())
    }

    fn check_database(
        &self,
        replica: &Replica,
        connection: &Connection,
        runtime: &Handle,
    ) -> Result<(), Failure> {
        // A node that may belong to another cluster than its peers must not show its data.
        if !replica.affiliation.is_sound()
            && let Some(why) = runtime.block_on(replica.affiliation.checked()).refusal()
        {
            return Err(match self {
                Self::Leader => failure(Code::NOT_LEADER, format!("not leader: {why}")),
                Self::Local(_) | Self::Fresh => failure(Code::BUSY_STALE, why),
            });
        }
        if connection.is_dropped() {
            return Err(dropped());
        }
        Ok(())
    }
}

impl Needs {
    pub(super) fn decode(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (index, max_age_ms, timeout_ms) = (body.u64()?, body.u64()?, body.u64()?);
        Ok(Self {
            index,
            max_age: (max_age_ms > 0).then(|| Duration::from_millis(max_age_ms)),
            timeout: Duration::from_millis(timeout_ms).min(MAX_WAIT),
        })
    }

    /// Waits until they are met, but no longer than the client wants.
    fn meet(self, replica: &Replica, runtime: &Handle) -> Result<(), Failure> {
        let stale = |message: String| Err(failure(Code::BUSY_STALE, message));
        let status = replica.raft.status();
        if status.applied == 0 {
            return stale(
                "the node has no data: it is a spare, or still joins; ask another node".into(),
            );
        }

        let deadline = Instant::now() + self.timeout;
        let is_applied = |status: &Status| status.has_applied(self.index);
        if !is_applied(&status) {
            // A follower would otherwise learn of the commit only with the next heartbeat.
            replica.raft.want_commits();
        }
        if replica.raft.wait_for(deadline, is_applied).is_none() {
            return stale(self.not_applied(&replica.raft.status()));
        }

        match self.max_age {
            Some(max_age) if !wait_until_fresh(replica, runtime, max_age, deadline) => {
                stale(too_old(max_age, replica.freshness.age()))
            }
            _ => Ok(()),
        }
    }

    fn not_applied(self, status: &Status) -> String {
        if !status.is_restored {
            return "the node has restarted, and needs a leader before it has its data again; ask \
                    another node, or try again"
                .to_owned();
        }
        format!(
            "the node has not applied position {} of the log within {} ms, only {}; ask the \
             leader, or wait longer",
            self.index,
            self.timeout.as_millis(),
            status.applied
        )
    }
}

/// Stops the reads of a deposed leader.
///
/// A leader that is cut off does not know that it is deposed. The others elect B, a client commits
/// on B, and then reads on A, which still believes that it leads. A would miss that commit. So A
/// answers only while it has its lease, during which a majority votes for no other node.
fn confirm_leader(replica: &Replica, connection: &Connection) -> Result<(), Failure> {
    // A transaction keeps the state that it has begun with, and the lease held at that time. So a
    // reader even finishes on a former leader. At READ COMMITTED, each statement needs the lease.
    let has_state = || {
        let state = connection.sqlite().transaction_state(Some(MAIN_DB));
        state.is_ok_and(|state| state != TransactionState::None) && !connection.is_parking()
    };
    let is_confirmed = replica.has_lease() || has_state() || replica.wait_for_lease();

    // The node may have lost its leadership and won it again. That lease is not the connection's.
    if (is_confirmed && !connection.has_lost_leadership()) || connection.has_read_state() {
        Ok(())
    } else {
        Err(not_leader())
    }
}

/// Waits while this node has won an election and is not ready for clients.
pub(crate) fn wait_until_leading(replica: &Replica) -> Result<(), Failure> {
    let deadline = Instant::now() + NEW_LEADER_TIMEOUT;
    let status = replica
        .raft
        .wait_for(deadline, |status| status.state != State::Elected);
    if status.is_some_and(|status| status.state == State::Leader) {
        Ok(())
    } else {
        Err(not_leader())
    }
}

/// The reply to a POSITION.
pub(crate) fn position(replica: &Replica) -> LogPosition {
    // In this order, the positions include everything that the age promises.
    let age = replica.freshness.age().map(|age| age.as_millis());
    let status = replica.raft.status();
    LogPosition {
        index: status.committed,
        age_ms: age.map_or(u64::MAX, |age| u64::try_from(age).unwrap_or(u64::MAX)),
        term: status.term,
        log_end: status.log_end(),
    }
}

fn wait_until_fresh(
    replica: &Replica,
    runtime: &Handle,
    max_age: Duration,
    deadline: Instant,
) -> bool {
    replica.freshness.age().is_some_and(|age| age <= max_age)
        || runtime.block_on(replica.freshness.wait(max_age, deadline.into()))
}

fn too_old(max_age: Duration, age: Option<Duration>) -> String {
    let age = match age {
        Some(age) => format!("its data may be {} ms old", age.as_millis()),
        None => "it does not know how old its data is".to_owned(),
    };
    format!(
        "the node cannot answer with data of the last {} ms: {age}; ask another node, or accept \
         older data",
        max_age.as_millis()
    )
}
