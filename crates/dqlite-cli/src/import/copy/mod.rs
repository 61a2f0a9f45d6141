//! Copies a database file into a cluster, in transactions that record their own position.
//!
//! ```text
//! start ─► tables ─► rows, 4 MiB each ─► indexes ─► views, triggers ─► compare ─► done
//!             └──────────── each with its position in `_dqlite_import` ───────┘
//! ```
//!
//! The position is changed in the same transaction as the data. So after a lost connection, an
//! unanswered COMMIT or a killed process, the next attempt reads it and continues there.

mod attempt;
mod steps;
mod target;

use std::iter;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::Config;
use dqlite_client::blocking::{Connection, Transaction};

use self::attempt::Attempt;
use self::steps::{Step, steps};
use self::target::{drop_objects, objects, refuse};
use super::text::loaded::Appended;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::file::database::Database;
use crate::file::reader::Reader as _;
use crate::file::schema::{STATE_TABLE, Schema, Table};

pub(crate) use self::target::{Present, is_unfinished};

/// Creating the index of a large table takes one statement.
const STATEMENT_TIMEOUT: Duration = Duration::from_mins(10);
/// The pause before another attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What to do with objects that exist in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// Other tables may exist, those of the file may not.
    Keep,
    /// The database must be empty.
    Refuse,
    /// The database is emptied first.
    Replace,
}

/// Options of a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyOptions {
    pub(crate) existing: Existing,
    /// Starts over if an earlier copy of the file was interrupted.
    pub(crate) restart: bool,
    pub(crate) compares: bool,
    /// How long to wait for a leader after the first connection.
    pub(crate) patience: Duration,
}

/// What a copy has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Method {
    #[default]
    Rows,
    Pages,
}

/// The result of a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copied {
    pub(crate) method: Method,
    pub(crate) tables: u64,
    pub(crate) rows: u64,
    /// True if an earlier run had begun.
    pub(crate) continued: bool,
    pub(crate) compared: bool,
    /// The lines that an existing table refused, with the reasons.
    pub(crate) refused: Vec<(i64, String)>,
}

/// A copy in progress.
pub(crate) struct ClusterCopy<'a> {
    pub(crate) config: &'a Config,
    pub(crate) source: &'a Database,
    /// Identifies the content of the file.
    pub(crate) id: &'a str,
    pub(crate) schema: &'a Schema,
    /// Set if the rows are added to an existing table.
    pub(crate) appended: Option<&'a Appended>,
    pub(crate) options: CopyOptions,
}

impl ClusterCopy<'_> {
    /// Copies everything that an earlier run has not.
    pub(crate) fn run(&self, progress: &mut Progress) -> Result<Copied> {
        let mut steps = steps(self.source, self.schema);
        steps.extend(self.appended.map(Step::Append));
        let counts = self.schema.tables.iter().map(|table| self.count(table));
        let counts: Vec<u64> = counts.collect::<Result<_>>()?;
        let total = counts.iter().sum();
        let mut connection = self.connect()?;
        progress.begin("copying", Unit::Rows, total);
        let mut attempt = Attempt {
            copy: self,
            steps: &steps,
            counts: &counts,
            progress,
            continued: None,
            refused: Vec::new(),
            advanced: Instant::now(),
            may_have_ended: false,
        };
        while let Err(error) = attempt.run(&mut connection) {
            let again = self.reconnect(error, attempt.advanced);
            connection = again.map_err(|error| attempt.explain(error))?;
        }
        let continued = attempt.continued.unwrap_or_default();
        let refused = attempt.refused;
        Ok(Copied {
            method: Method::Rows,
            tables: counts.len() as u64,
            rows: total,
            continued,
            compared: self.options.compares,
            refused,
        })
    }

    fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::open(self.config)?;
        if self.appended.is_none() {
            // Rows may come before those that they refer to.
            let set = connection.execute("PRAGMA foreign_keys = OFF", ());
            // The setting ends with the session, so a lost reply leaves nothing to check.
            set.map_err(|error| Failure::from(error).without_effect())?;
        }
        Ok(connection)
    }

    /// Connects again after an error, unless too much time has passed since the last commit.
    fn reconnect(&self, first: Failure, advanced: Instant) -> Result<Connection> {
        let is_over = || advanced.elapsed() > self.options.patience;
        if !first.is_transient() || is_over() {
            return Err(first);
        }
        loop {
            thread::sleep(RETRY_PAUSE);
            match self.connect() {
                Ok(connection) => return Ok(connection),
                // The first error is the cause; the last error is its consequence.
                Err(last) if !last.is_transient() || is_over() => {
                    return Err(first.followed_by(&format!("Since then: {}", last.message)));
                }
                Err(_) => {}
            }
        }
    }

    fn count(&self, table: &Table) -> Result<u64> {
        let Some(mut source) = table.rows_in(self.source) else {
            return Ok(0);
        };
        let count = source.integer(&table.select_as(iter::once("count(*)".to_owned())))?;
        Ok(u64::try_from(count).unwrap_or(0))
    }

    /// Records the copy in the cluster, unless it was begun earlier. Returns true if it was.
    fn start(&self, connection: &mut Connection, step_count: usize) -> Result<bool> {
        let mut transaction = connection.transaction()?;
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {STATE_TABLE} \
             (source TEXT PRIMARY KEY, step INTEGER, rows INTEGER) WITHOUT ROWID"
        );
        transaction.execute(&create, ())?;

        let sql = format!("SELECT step FROM {STATE_TABLE} WHERE source = ?");
        let stored = transaction.query_opt_as::<(i64,)>(&sql, (self.id,))?;
        let is_known = stored.is_some();

        if is_known && !self.options.restart {
            transaction.rollback()?;
            return Ok(true);
        }

        // A restart cannot take rows out of an existing table, and would add them a second time.
        let has_all_steps = stored.is_some_and(|(step,)| usize::try_from(step) == Ok(step_count));
        if let Some(appended) = self.appended
            && has_all_steps
        {
            return Err(Failure::failed(format!(
                "cannot start over: an earlier run has added all rows to the table {}. Nothing was \
                 changed. Run the command without --restart to finish that import",
                appended.table
            )));
        }

        if self.options.existing == Existing::Replace {
            drop_objects(&mut transaction, |_| true)?;
        } else if is_known {
            drop_objects(&mut transaction, |name| {
                self.schema.names().any(|own| own == name)
            })?;
        }
        self.check_target(&mut transaction)?;
        let sql = format!("INSERT OR REPLACE INTO {STATE_TABLE} VALUES (?, 0, 0)");
        transaction.execute(&sql, (self.id,))?;
        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;
        Ok(false)
    }

    /// Refuses to touch data that exists already.
    fn check_target(&self, transaction: &mut Transaction<'_>) -> Result<()> {
        let mut existing = objects(transaction)?;
        if self.options.existing == Existing::Keep {
            let clashes = |name: &str| {
                self.schema
                    .names()
                    .any(|own| own.eq_ignore_ascii_case(name))
            };
            existing.retain(|(_, name)| clashes(name));
        }
        refuse(&self.config.database, &existing, self.options.existing)
    }
}
