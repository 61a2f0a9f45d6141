//! Refuses a `DROP TABLE` that would delete or change rows of another table.
//!
//! With foreign keys, SQLite deletes the rows of a table before the drop, and `ON DELETE CASCADE`
//! follows. A program that rebuilds a table would so empty its child tables, without an error.
//!
//! Only SQLite knows which rows a key reaches, with its collations, chains and triggers. So the
//! drop runs, and is undone once it has changed another table. A drop without foreign keys changes
//! no row.

use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::functions::FunctionFlags;
use dqlite_store::{Cascade, Connection, rusqlite};

use super::failures::{failure, of_sqlite};
use super::functions::Functions;
use super::verbs::{Write, kind};

/// A driver looks for this name in `pragma_function_list`. Without it, the leader lacks the rule.
const SUPPORT_FUNCTION: &str = "dqlite_guards_drops";

/// Lets the client of a new connection learn that the node has the rule.
pub(super) fn announce(connection: &Connection) -> rusqlite::Result<()> {
    // A view or an index that called it would fail on nodes of upstream and of version 0.4.0.
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    let sqlite = connection.sqlite();
    sqlite.create_scalar_function(SUPPORT_FUNCTION, 0, flags, |_| Ok(true))
}

/// Returns true if the statement must run within [`guard`].
pub(super) fn needs_guard(connection: &Connection, write: Write, sql: &str) -> bool {
    write == Write::Other && kind(sql) == StatementKind::Drop && connection.has_foreign_keys()
}

/// Lets `step` run a drop. A refused drop changes nothing, and its transaction stays open.
///
/// The change feed does not see the rows of the dropped table, which a rebuild has copied.
pub(super) fn guard<T>(
    connection: &Connection,
    functions: &Functions<'_>,
    is_http: bool,
    step: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let sqlite = connection.sqlite();
    let run = |sql| functions.without_calls(|| sqlite.execute_batch(sql));
    let counts = connection.change_counts().get(sqlite);

    // The savepoint also makes full-text tables write what earlier statements have left in memory.
    // That would otherwise count as a change by the drop.
    let has_savepoint = !sqlite.is_autocommit();
    if has_savepoint {
        run("SAVEPOINT dqlite_drop").map_err(of_sqlite)?;
    }

    // The second savepoint makes them write what a trigger of the drop has left there.
    let step_and_flush = || {
        let stepped = step()?;
        if has_savepoint {
            run("SAVEPOINT dqlite_flush; RELEASE dqlite_flush").map_err(of_sqlite)?;
        }
        Ok(stepped)
    };
    let (stepped, cascade) = match connection.watch_drop(step_and_flush) {
        Ok(watched) => watched,
        Err(error) => (Err(of_sqlite(error)), None),
    };

    if has_savepoint {
        // A failure has rolled the whole transaction back, and the client must learn its reason.
        if sqlite.is_autocommit() {
            return stepped;
        }

        let ending = if stepped.is_ok() && cascade.is_none() {
            "RELEASE dqlite_drop"
        } else {
            "ROLLBACK TO dqlite_drop; RELEASE dqlite_drop"
        };
        // The client must not commit a drop that could not be undone.
        run(ending).map_err(|error| {
            Failure::ending_session(format_args!("the drop cannot be ended: {error}"))
        })?;
    }

    let Some(cascade) = cascade else {
        return stepped;
    };
    connection.change_counts().set(sqlite, counts);

    match stepped {
        Err(other) if !may_come_from_watch(&other) => Err(other),
        _ => Err(refusal(&cascade, is_http)),
    }
}

/// Returns false for a failure that the client needs more than the refusal, such as a cancellation.
fn may_come_from_watch(failure: &Failure) -> bool {
    [Code::ERROR, Code::CONSTRAINT].contains(&failure.code.primary())
        && !failure.has_ended_session()
}

fn refusal(Cascade { dropped, changed }: &Cascade, is_http: bool) -> Failure {
    // Some tools send each statement of a rebuild on a stream of its own.
    let for_tools = if is_http {
        ", on the same stream, or give all nodes the option http_drops_keep_rows"
    } else {
        ""
    };
    let message = format!(
        "refused: DROP TABLE {dropped} would delete or change rows of {changed}; to rebuild the \
         table and keep these rows, run PRAGMA foreign_keys = OFF before the transaction \
         begins{for_tools}; to let the foreign keys act, delete the rows of {dropped} first"
    );
    failure(Code::CONSTRAINT_FOREIGNKEY, message)
}
