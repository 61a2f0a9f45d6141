//! Reads and writes the database in which nodes replicate facts about their cluster.

use std::sync::Arc;
use std::time::Duration;

use dqlite_store::{Access, Connection, Error, Interrupt, Store, TargetDatabase};

use crate::peer::cluster_id::INTERNAL_DATABASE;

const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's own work is never interrupted.
struct Never;

impl Interrupt for Never {
    fn is_requested(&self) -> bool {
        false
    }
}

/// A connection that reads the committed state.
pub(crate) fn reader(store: &Store) -> Result<Connection, Error> {
    open(store, Access::ReadOnly)
}

/// Commits the statements as one entry of the log.
pub(crate) fn commit(store: &Store, statements: &str) -> Result<(), Error> {
    let connection = open(store, Access::ReadWrite)?;
    let transaction = format!("BEGIN IMMEDIATE; {statements}; COMMIT");
    let executed = connection.sqlite().execute_batch(&transaction);
    connection.finish_statement(executed.is_ok())?;
    Ok(executed?)
}

/// A database that the node itself changes as a whole.
pub(crate) fn target<'a>(store: &'a Store, name: &'a str) -> TargetDatabase<'a> {
    TargetDatabase {
        store,
        name,
        busy_timeout: BUSY_TIMEOUT,
        interrupt: &Never,
    }
}

fn open(store: &Store, access: Access) -> Result<Connection, Error> {
    Connection::open(
        store,
        INTERNAL_DATABASE,
        access,
        BUSY_TIMEOUT,
        Arc::new(Never),
    )
}
