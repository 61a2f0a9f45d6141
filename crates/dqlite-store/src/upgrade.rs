//! Lets a read transaction write although others have committed since it began.
//!
//! If all that it has read is the same in the tip, it could have begun there, so it stays
//! serializable. SQLite cannot move a transaction to another state. But this one has changed
//! nothing, so it is rolled back and opened again.

use std::sync::Mutex;
use std::time::Duration;

use rusqlite::{Connection, TransactionState, ffi};

use crate::error::Error;
use crate::limits;
use crate::sync::lock;
use crate::view::View;

/// Queries are repeated under the write lock, and a cheap query can be endless on the tip.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// See [`Connection::upgrade`](crate::Connection::upgrade).
pub(crate) fn run(
    sqlite: &Connection,
    view: &Mutex<View>,
    control: &[Box<str>],
    repeat_queries: Option<impl FnOnce() -> bool>,
) -> Result<(), Error> {
    // A rollback would undo changes to temporary tables.
    if sqlite.transaction_state(None::<&str>)? != TransactionState::Read {
        return Err(Error::BusySnapshot);
    }
    // The view reports any other reason at the end of the statement.
    let origin = lock(view).begin_upgrade().map_err(|_| busy())?;
    if origin.is_unchanged {
        return reopen(sqlite, control);
    }
    let repeat_queries = repeat_queries.ok_or(Error::BusySnapshot)?;
    reopen(sqlite, control)?;
    if limits::with_timeout(REPEAT_TIMEOUT, repeat_queries) {
        return Ok(());
    }
    lock(view).return_to(origin);
    reopen(sqlite, control)?;
    Err(Error::BusySnapshot)
}

/// Opens the transaction on the state that the view shows next. After an error there is none.
fn reopen(sqlite: &Connection, control: &[Box<str>]) -> Result<(), Error> {
    let roll_back = || {
        if sqlite.is_autocommit() {
            Ok(())
        } else {
            sqlite.execute_batch("ROLLBACK")
        }
    };
    let reopen = || {
        // This is the only setting that ends with a transaction.
        let defers: bool = sqlite.query_row("PRAGMA defer_foreign_keys", [], |row| row.get(0))?;
        roll_back()?;
        control
            .iter()
            .try_for_each(|sql| sqlite.execute_batch(sql))?;
        assert!(
            !sqlite.is_autocommit(),
            "no statement has opened the transaction"
        );
        if defers {
            sqlite.execute_batch("PRAGMA defer_foreign_keys = ON")?;
        }
        // The transaction must have its state before the write lock can pass on.
        sqlite.query_row("PRAGMA schema_version", [], |_| Ok(()))
    };
    Ok(reopen().or_else(|error| roll_back().and(Err(error)))?)
}

fn busy() -> rusqlite::Error {
    let message = Some("database is locked".to_owned());
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), message)
}
