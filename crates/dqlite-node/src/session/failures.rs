//! The failures that clients get, with an upstream server's codes and texts where it has any.

use std::io;

use dqlite_log::is_lack_of_space;
use dqlite_proto::{Code, DecodeError, Failure, FailureKind, outcome};
use dqlite_store::{Error, MAX_TRANSACTION_BYTES, Violation, rusqlite};

use super::statement_log::shown;
use crate::channel::{Cancellation, Channel};
use crate::replica::Replica;
use crate::resources::disk_health::assessment::Problem;

const ROWS_LACK_MEMORY: &str = "refused: a row, or the rows that a write returns, need";

pub(crate) fn failure(code: Code, message: impl Into<String>) -> Failure {
    Failure {
        code,
        message: message.into(),
    }
}

/// A refusal that an upstream server does not have.
pub(crate) fn refused(why: impl std::fmt::Display) -> Failure {
    failure(Code::ERROR, format!("refused: {why}"))
}

pub(crate) fn malformed(error: DecodeError) -> Failure {
    failure(Code::DQLITE_PARSE, error.what)
}

pub(crate) fn not_leader() -> Failure {
    failure(Code::NOT_LEADER, "not leader")
}

pub(super) fn not_leader_in_transaction() -> Failure {
    let message = "not leader: this transaction was rolled back, so run it again; its node has \
                   handed the leadership over, as in a deployment, or has lost it";
    failure(Code::NOT_LEADER, message)
}

/// Adds the problem of the disk to the loss of leadership that it has probably caused.
pub(super) fn blame_disk(mut failure: Failure, replica: &Replica) -> Failure {
    if ends_leadership(&failure)
        && let Some(problem) = replica.disk.recent_problem()
    {
        let (message, address) = (&failure.message, &replica.own.address);
        failure.message = format!("{message}: the disk of {address} {problem}");
    }
    failure
}

/// Names the kill of the session in place of a refusal that a client might retry. A failure with an
/// unknown outcome stays.
pub(super) fn blame_kill(failure: Failure, channel: &Channel) -> Failure {
    use FailureKind::{Busy, BusySnapshot, Interrupted, NotLeader, Stale};

    let may_pass = [Busy, BusySnapshot, Interrupted, NotLeader, Stale].contains(&failure.kind());
    if may_pass && channel.is_killed() {
        Failure::killed()
    } else {
        failure
    }
}

pub(super) fn ends_session(failure: &Failure) -> bool {
    ends_leadership(failure) || failure.has_ended_session()
}

pub(super) fn ends_leadership(failure: &Failure) -> bool {
    [Code::NOT_LEADER, Code::LEADERSHIP_LOST].contains(&failure.code)
}

/// Refuses a statement that writes, if the disks would not let it commit.
pub(crate) fn check_disks(replica: &Replica) -> Result<(), Failure> {
    check_own_disk(replica, Problem::refuses_writes)?;

    let voters = replica.raft.disk_writes().blocking_voters.join(", ");
    if voters.is_empty() {
        return Ok(());
    }
    let message = format!(
        "refused: no majority can store a write, because the disk is full or has failed on \
         {voters}; free some space there, or drop a database"
    );
    Err(failure(Code::FULL, message))
}

/// Refuses a drop only if no entry can be written at all. A drop is the way out of a full log.
pub(crate) fn check_disk_for_drop(replica: &Replica) -> Result<(), Failure> {
    check_own_disk(replica, Problem::refuses_drops)
}

fn check_own_disk(replica: &Replica, refuses: fn(&Problem) -> bool) -> Result<(), Failure> {
    let Some(problem) = replica.disk.problem().filter(refuses) else {
        return Ok(());
    };

    let code = if problem.is_lack_of_space() {
        Code::FULL
    } else {
        Code::IOERR
    };
    let address = &replica.own.address;
    Err(failure(
        code,
        format!("refused: the disk of {address} {problem}"),
    ))
}

/// Fails unless each member that gets the log can apply a reference to another database.
pub(crate) fn check_members(replica: &Replica) -> Result<(), Failure> {
    replica.resources.members.check().map_err(|reason| {
        let message =
            format!("refused: all members must take part in a change of this size, and {reason}");
        failure(Code::NOTFOUND, message)
    })
}

pub(super) fn dropped() -> Failure {
    Failure {
        code: Code::CANTOPEN,
        ..Failure::ending_session("the database was dropped")
    }
}

/// `sql` is the statement whose result has changed, if the node knows it.
pub(super) fn conflict(sql: Option<&str>) -> Failure {
    let changed = match sql {
        Some(sql) => format!("the result of `{}`", shown(sql.trim())),
        None => "pages that this transaction has read".to_owned(),
    };
    let message = format!(
        "database is locked: another transaction has changed {changed}; this transaction was \
         rolled back, so run it again"
    );
    failure(Code::BUSY_SNAPSHOT, message)
}

pub(super) fn deadlock() -> Failure {
    let message = "database is locked: deadlock: this transaction and another one wait for each \
                   other's rows; this one was rolled back, so run it again, and lock rows in one \
                   order";
    failure(Code::BUSY_SNAPSHOT, message)
}

/// The failure of a holder that has waited for the owner of the whole lock.
pub(super) fn overruled() -> Failure {
    let message = "database is locked: deadlock: this transaction has waited for another one, \
                   which has then changed the schema, or rows that cannot be compared with the \
                   locks of this one; this transaction was rolled back, so run it again";
    failure(Code::BUSY_SNAPSHOT, message)
}

/// The failure of `NOWAIT`. Drivers would repeat a statement after `SQLITE_BUSY`.
pub(super) fn row_is_locked() -> Failure {
    let message = "database is locked: another session has locked a row that this statement needs";
    failure(Code::LOCKED, message)
}

/// Returns true for a failure whose message can name the other session.
pub(super) fn is_about_row(failure: &Failure) -> bool {
    *failure == deadlock() || *failure == row_is_locked()
}

/// Returns true for a failure that follows from the statement and the data alone.
pub(super) fn is_about_data(failure: &Failure) -> bool {
    let codes = [Code::CONSTRAINT, Code::ERROR, Code::MISMATCH];
    codes.contains(&failure.code.primary()) && !failure.has_ended_session()
}

/// The conflict of a transaction that has begun on another node.
pub(super) fn other_result_on_leader(sql: &str) -> Failure {
    let message = format!(
        "database is locked: another transaction has changed the result of `{}`, or that result is \
         random; this transaction has begun on another node and was rolled back, so run it again",
        shown(sql.trim())
    );
    failure(Code::BUSY_SNAPSHOT, message)
}

pub(super) fn empty_statement() -> Failure {
    failure(Code::OK, "empty statement")
}

pub(super) fn bad_parameters() -> Failure {
    failure(Code::ERROR, "bind parameters")
}

pub(super) fn read_only() -> Failure {
    let message = "refused: this connection is read-only (consistency level `local`); write on a \
                   connection with the consistency level `leader`";
    failure(Code::READONLY, message)
}

pub(super) fn read_only_transaction() -> Failure {
    failure(
        Code::READONLY,
        "attempt to write in a read-only transaction",
    )
}

pub(super) fn read_only_credential() -> Failure {
    failure(Code::READONLY, "refused: the credential is read-only")
}

pub(super) fn cancelled(why: Cancellation) -> Failure {
    let message = match why {
        Cancellation::Interrupt | Cancellation::ClientGone => "interrupted".to_owned(),
        Cancellation::Administrator => outcome::CANCELLED.to_owned(),
        Cancellation::Timeout(timeout) => {
            format!(
                "{}, which is {} s here",
                outcome::STATEMENT_TIMEOUT,
                timeout.as_secs_f64()
            )
        }
    };
    failure(Code::INTERRUPT, message)
}

pub(crate) fn of_sqlite(error: rusqlite::Error) -> Failure {
    let code = |error: rusqlite::ffi::Error| Code(error.extended_code.unsigned_abs().get().into());
    match error {
        rusqlite::Error::SqliteFailure(error, Some(msg))
        | rusqlite::Error::SqlInputError { error, msg, .. } => failure(code(error), msg),
        rusqlite::Error::SqliteFailure(error, None) => failure(code(error), error.to_string()),
        other => failure(Code::ERROR, other.to_string()),
    }
}

pub(super) fn rows_lack_memory(bytes: usize) -> Failure {
    let message = format!(
        "{ROWS_LACK_MEMORY} at least {} MiB, which exceeds this connection's share of the node's \
         memory_limit_bytes; a write was rolled back; return fewer rows or columns at a time, or \
         run the write in a transaction, which sends its rows as they come",
        bytes.div_ceil(1 << 20)
    );
    failure(Code::FULL, message)
}

pub(super) fn is_about_rows_memory(failure: &Failure) -> bool {
    failure.code == Code::FULL && failure.message.starts_with(ROWS_LACK_MEMORY)
}

/// Explains the error that SQLite has reported after a violation.
pub(super) fn of_violation(violation: Violation, reported: Option<Failure>) -> Failure {
    let full = |bytes: u64, what: &str| {
        let message = format!(
            "refused: this connection needs {} MiB of {what}; check the joins of the statement, \
             use fewer rows at a time, run fewer large statements at once, or drop temporary \
             tables",
            bytes >> 20
        );
        failure(Code::FULL, message)
    };

    match (violation, reported) {
        // SQLite has done without what was refused. `OR FAIL` keeps rows after this error.
        (_, Some(other)) if other.code.primary() == Code::CONSTRAINT => other,
        (Violation::Forbidden(reason), Some(denied)) if denied.message.contains("authoriz") => {
            failure(denied.code, format!("{}: {reason}", denied.message))
        }
        (Violation::Forbidden(reason), other) => other.unwrap_or_else(|| refused(reason)),
        (Violation::Time, _) => cancelled(Cancellation::Interrupt),
        (Violation::Stack, _) => refused(
            "the statement is nested too deeply, with its views, triggers and common tables; \
             store intermediate results in a temporary table",
        ),
        (Violation::Memory(_), Some(rows)) if is_about_rows_memory(&rows) => rows,
        (Violation::Memory(bytes), _) => full(
            bytes,
            "memory, which exceeds its share of the node's memory_limit_bytes beside the data and \
             the other connections",
        ),
        (Violation::TemporaryFiles(bytes), _) => full(
            bytes,
            "temporary files, which exceeds its share of the node's free disk space",
        ),
        (Violation::BadTemporaryFile, _) => failure(
            Code::IOERR,
            "refused: the node's disk has failed to store a temporary file of this connection; \
             nothing was committed; try again on a new connection, and check the disk of the data \
             directory, or that of SQLITE_TMPDIR or TMPDIR if one is set",
        ),
    }
}

fn lacks_disk_space(disk: &str, grows: bool, room_bytes: u64) -> Failure {
    let message = if room_bytes >= 1 << 20 {
        format!(
            "refused: {disk} has room for a transaction of {} MiB, because its pages go to the log \
             and to a checkpoint; use smaller transactions, delete data, or free some space",
            room_bytes >> 20
        )
    } else if grows {
        format!(
            "refused: {disk} is almost full, so databases cannot grow; delete data, or free some \
             space. A delete that needs new pages, as in a full-text table, is refused too; then \
             drop a table, an index or a database"
        )
    } else {
        format!(
            "refused: {disk} is full, and has room for a transaction of {} KiB; use smaller \
             transactions, drop a database, or free some space",
            room_bytes >> 10
        )
    };
    failure(Code::FULL, message)
}

fn lacks_room_for_draft(disk: &str, needed_bytes: u64, room_bytes: u64) -> Failure {
    let message = format!(
        "refused: the transaction needs at least {} MiB for its new pages, and {disk} has room for \
         {} MiB; it was rolled back; free some space, or change fewer rows at a time",
        needed_bytes.div_ceil(1 << 20),
        room_bytes >> 20
    );
    failure(Code::FULL, message)
}

/// Names the allocation of a draft, without which the disk would have more room.
fn with_running_draft(mut failure: Failure, replica: &Replica) -> Failure {
    if replica.resources.space.has_draft() {
        failure.message += ". A running restore or large commit holds some space, so first try \
                            again after its end";
    }
    failure
}

fn of_spill(reason: &io::Error, replica: &Replica) -> Failure {
    let code = if is_lack_of_space(reason) || reason.kind() == io::ErrorKind::OutOfMemory {
        Code::FULL
    } else {
        Code::IOERR
    };
    let message = format!(
        "refused: a temporary file of the transaction has failed on {}: {reason}; nothing was \
         committed; check the disk of the data directory",
        replica.own.address
    );
    failure(code, message)
}

fn disk_name(is_own: bool, replica: &Replica) -> String {
    if is_own {
        format!("the disk of {}", replica.own.address)
    } else {
        "the disk of a follower that the majority needs (see `dqlite cluster status`)".to_owned()
    }
}

fn memory_full(consequence: &str, replica: &Replica) -> Failure {
    let mebibytes = replica.memory.limit().unwrap_or(0) >> 20;
    let message = format!(
        "refused: the node may use {mebibytes} MiB of memory (memory_limit_bytes), {consequence}, \
         or give all nodes more memory"
    );
    failure(Code::FULL, message)
}

pub(crate) fn of_store(error: Error, replica: &Replica) -> Failure {
    match error {
        Error::NotLeader => not_leader(),
        Error::LeadershipLost => failure(Code::LEADERSHIP_LOST, "leadership lost"),
        Error::TransactionTooLarge => failure(
            Code::FULL,
            format!(
                "refused: a transaction may write {} MiB at most; \
                 use several smaller transactions, or bulk_load with atomic=False",
                MAX_TRANSACTION_BYTES >> 20
            ),
        ),
        Error::LacksMemory => memory_full(
            "and has too little left to commit this transaction; use smaller transactions",
            replica,
        ),
        Error::LacksDiskSpace {
            is_own,
            grows,
            room_bytes,
        } => {
            let disk = disk_name(is_own, replica);
            with_running_draft(lacks_disk_space(&disk, grows, room_bytes), replica)
        }
        Error::LacksRoomForDraft {
            is_own,
            needed_bytes,
            room_bytes,
        } => {
            let disk = disk_name(is_own, replica);
            with_running_draft(
                lacks_room_for_draft(&disk, needed_bytes, room_bytes),
                replica,
            )
        }
        Error::Spill(reason) => of_spill(&reason, replica),
        Error::Members(_) => failure(Code::FULL, format!("refused: {error}")),
        Error::CannotSpill { limit, members } => {
            let limit = of_store(*limit, replica).message;
            let message = format!("{limit}; a larger transaction needs all members, and {members}");
            failure(Code::FULL, message)
        }
        Error::Interrupted => cancelled(Cancellation::Interrupt),
        Error::GrowthForbidden => memory_full(
            "and has none left, so databases cannot grow; delete data",
            replica,
        ),
        Error::Damaged(reason) => failure(
            Code::CORRUPT,
            format!(
                "{reason}, on {}; the node repairs it if another member has it, so try again; \
                 otherwise save the other rows with `dqlite backup --salvage`, and then drop and \
                 restore the database",
                replica.own.address
            ),
        ),
        Error::Dropped => dropped(),
        Error::SchemaForgotten => failure(Code::SCHEMA, error.to_string()),
        Error::NoDatabase => failure(Code::CANTOPEN, error.to_string()),
        Error::NotEmpty => failure(Code::CONSTRAINT, error.to_string()),
        Error::Busy => failure(Code::BUSY, error.to_string()),
        Error::BadFile(why) => failure(Code::NOTADB, why),
        Error::BusySnapshot => failure(Code::BUSY_SNAPSHOT, "database is locked"),
        Error::Sqlite(error) => of_sqlite(error),
    }
}
