//! Moves a transaction to the tip, although others have committed since it began.
//!
//! If all that it has read is the same in the tip, it could have begun there, so it stays
//! serializable. SQLite cannot move a transaction to another state, so the transaction is rolled
//! back and opened again. A deferred transaction has changed nothing. The session of a concurrent
//! transaction runs its writes again.

use std::sync::Mutex;
use std::time::Duration;

use rusqlite::{Connection, TransactionState, ffi};

use crate::error::Error;
use crate::sqlite::limits;
use crate::sqlite::view::View;
use crate::sync::lock;

/// Queries are repeated under the write lock, and a cheap query can be endless on the tip.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for the second run of a concurrent transaction. The margin is for a busy machine.
pub(crate) fn second_run_timeout(first_run: Duration) -> Duration {
    REPEAT_TIMEOUT + 2 * first_run
}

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
    let former = lock(view).begin_upgrade().map_err(|_| busy())?;
    if former.is_unchanged {
        return reopen(sqlite, control);
    }

    // A changed page need not change a result: another row of the page may have been updated.
    let repeat_queries = repeat_queries.ok_or(Error::BusySnapshot)?;
    reopen(sqlite, control)?;
    if limits::with_timeout(REPEAT_TIMEOUT, repeat_queries) {
        return Ok(());
    }

    // A result differs. The client may go on reading, so the transaction gets its state back.
    lock(view).return_to(former);
    reopen(sqlite, control)?;
    Err(Error::BusySnapshot)
}

/// See [`Connection::restart`](crate::Connection::restart).
pub(crate) fn restart<'a>(
    sqlite: &'a Connection,
    view: &Mutex<View>,
) -> Result<Restart<'a>, Error> {
    // The lock comes first, so that a timeout leaves the transaction as it is.
    lock(view).lock_for_upgrade().map_err(|_| busy())?;
    Restart::after_rollback(sqlite)
}

/// A transaction that was rolled back, and is about to be opened again.
pub struct Restart<'a> {
    sqlite: &'a Connection,
    /// This is the only setting that ends with a transaction.
    defers_foreign_keys: bool,
}

impl<'a> Restart<'a> {
    fn after_rollback(sqlite: &'a Connection) -> Result<Self, Error> {
        // The rollback resets the setting, and must also happen if the setting cannot be read.
        let defers = sqlite.query_row("PRAGMA defer_foreign_keys", [], |row| row.get(0));
        roll_back(sqlite)?;
        Ok(Self {
            sqlite,
            defers_foreign_keys: defers?,
        })
    }

    /// Opens the transaction with its BEGIN and its statements about savepoints, on the state that
    /// the view shows next. After an error there is no transaction.
    pub fn open<'s>(&self, control: impl IntoIterator<Item = &'s str>) -> Result<(), Error> {
        if let Err(error) = self.begin(control) {
            roll_back(self.sqlite)?;
            return Err(error.into());
        }
        Ok(())
    }

    fn begin<'s>(&self, control: impl IntoIterator<Item = &'s str>) -> rusqlite::Result<()> {
        let sqlite = self.sqlite;
        for sql in control {
            sqlite.execute_batch(sql)?;
        }
        assert!(
            !sqlite.is_autocommit(),
            "no statement has opened the transaction"
        );

        if self.defers_foreign_keys {
            sqlite.execute_batch("PRAGMA defer_foreign_keys = ON")?;
        }

        // A deferred BEGIN reads nothing. But the transaction must have its state before the write
        // lock can pass on, or it would get a later one than was compared.
        sqlite.query_row("PRAGMA schema_version", [], |_| Ok(()))
    }
}

fn reopen(sqlite: &Connection, control: &[Box<str>]) -> Result<(), Error> {
    Restart::after_rollback(sqlite)?.open(control.iter().map(AsRef::as_ref))
}

fn roll_back(sqlite: &Connection) -> rusqlite::Result<()> {
    if sqlite.is_autocommit() {
        Ok(())
    } else {
        sqlite.execute_batch("ROLLBACK")
    }
}

fn busy() -> rusqlite::Error {
    let message = Some("database is locked".to_owned());
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), message)
}
