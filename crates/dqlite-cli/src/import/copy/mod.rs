//! Copies a database file into a cluster, in transactions that record their own position.
//!
//! ```text
//! start ─► tables ─► rows, 4 MiB each ─► indexes ─► views, triggers ─► compare ─► done
//!             └──────────── each with its position in `_dqlite_import` ───────┘
//! ```
//!
//! The position is changed in the same transaction as the data. So after a lost connection, an
//! unanswered COMMIT or a killed process, the next attempt reads it and continues there.
//!
//! Other programs may change the database at any time. So each transaction first checks that the
//! position is the one that the copy left, and that the tables are those that it created.

pub(super) mod added;
mod append;
mod attempt;
pub(super) mod earlier;
pub(super) mod former_content;
mod marks;
mod steps;
mod tables;
pub(super) mod target;

use std::iter;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::Config;
use dqlite_client::blocking::{Connection, Transaction};

use self::added::Added;
use self::attempt::Attempt;
use self::earlier::{Earlier, Stage, Verdict};
use self::former_content::save_seen_by;
use self::steps::{STEPS_OF_APPEND, Step, steps};
use self::target::{drop_all, drop_objects, drop_table, objects, refuse, remove_position};
use super::identity::Identity;
use super::text::loaded::{Appended, staging_table};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::file::database::Database;
use crate::file::reader::Reader as _;
use crate::file::schema::{STATE_TABLE, Schema, Table, is_reserved};

pub(crate) use self::target::Present;

/// One statement creates the index of a table of any size, and one commit adds all rows to an
/// existing table. A timeout that ends either would also end each further run.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_hours(24);
/// The pause before another attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What to do with objects that exist in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// Other tables may exist, those of the file may not.
    Keep,
    /// The database must be empty.
    Refuse,
    /// The database is saved and emptied first.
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

impl CopyOptions {
    /// The end of the message of an interrupted copy.
    pub(super) const fn how_to_continue(self) -> &'static str {
        if self.restart {
            ". What was copied is kept; the command continues without --restart"
        } else {
            ". What was copied is kept; the same command continues"
        }
    }
}

/// Gets the lines that an existing table has refused, with the reasons.
pub(crate) type OnLeftOut<'a> = &'a dyn Fn(&[(i64, String)], &mut Progress) -> Result<()>;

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
    /// The rows that the cluster has taken.
    pub(crate) rows: u64,
    /// True if an earlier run had begun.
    pub(crate) continued: bool,
    pub(crate) compared: bool,
    /// The lines that an existing table refused, with the reasons.
    pub(crate) refused: Vec<(i64, String)>,
}

/// A copy whose position is in the cluster.
struct Started {
    /// The key of the position.
    id: String,
    /// True if an earlier run has stored it.
    is_continued: bool,
    compares: bool,
}

/// A copy in progress.
pub(crate) struct ClusterCopy<'a> {
    pub(crate) config: &'a Config,
    pub(crate) source: &'a Database,
    pub(crate) identity: &'a Identity,
    pub(crate) schema: &'a Schema,
    /// Set if the rows are added to an existing table.
    pub(crate) appended: Option<&'a Appended>,
    pub(crate) options: CopyOptions,
    /// Is called once, when all rows are copied and before the position is removed.
    pub(crate) on_left_out: OnLeftOut<'a>,
}

impl ClusterCopy<'_> {
    /// Copies everything that an earlier run has not.
    pub(crate) fn run(&self, progress: &mut Progress) -> Result<Copied> {
        let mut steps = steps(self.source, self.schema);
        if let Some(appended) = self.appended {
            steps.push(Step::Append(appended));
            assert_eq!(i64::try_from(steps.len()), Ok(STEPS_OF_APPEND));
        }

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
            started: None,
            added: None,
            has_reported: false,
            advanced: Instant::now(),
            may_have_ended: false,
            schema_version: None,
        };
        while let Err(error) = attempt.run(&mut connection) {
            let again = self.reconnect(error, attempt.advanced);
            connection = again.map_err(|error| attempt.explain(error))?;
        }

        let ((tables, rows), refused, ignored) = match attempt.added {
            Some(added) => {
                let ignored = total.saturating_sub(added.rows + added.refused.len() as u64);
                ((counts.len() as u64, added.rows), added.refused, ignored)
            }
            None => (self.count_of_users(&counts), Vec::new(), 0),
        };
        if ignored > 0 {
            let ignored = counted(ignored, "row");
            attempt.progress.note(&format!(
                "a conflict clause or a trigger of the table has ignored {ignored}"
            ));
        }

        let started = attempt.started.as_ref();
        Ok(Copied {
            method: Method::Rows,
            tables,
            rows,
            continued: started.is_some_and(|started| started.is_continued),
            compared: started.is_some_and(|started| started.compares),
            refused,
        })
    }

    /// The numbers of the users' tables and of their rows. `counts` has the rows of each table.
    fn count_of_users(&self, counts: &[u64]) -> (u64, u64) {
        let (mut tables, mut rows) = (0, 0);
        for (table, count) in self.schema.tables.iter().zip(counts) {
            if !is_reserved(&table.name) {
                tables += 1;
                rows += count;
            }
        }
        (tables, rows)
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

    /// Records the copy in the cluster, unless an earlier run has done that.
    fn start(&self, connection: &mut Connection, progress: &mut Progress) -> Result<Started> {
        let mut transaction = connection.transaction()?;
        let mut judged = Earlier::judge_all(&mut transaction, self.identity, self.options)?;

        // An earlier look at the cluster has found no such import, but it held no lock.
        if judged.iter().any(|(_, it)| *it == Verdict::Finish) {
            let text = "another process has added the rows of this file meanwhile. Nothing was \
                        changed";
            return Err(Failure::failed(text));
        }

        for (earlier, verdict) in &mut judged {
            let continues_staging =
                *verdict == Verdict::Continue && earlier.stage == Stage::Staging;
            if continues_staging && !self.has_own_staging_table(&mut transaction)? {
                *verdict = Verdict::Discard;
            }
        }

        if let Some((earlier, _)) = judged.iter().find(|(_, it)| *it == Verdict::Continue) {
            transaction.rollback()?;
            let is_unsure = match &earlier.stage {
                // The rows may have been read for other columns, whose staged types are the same.
                Stage::Staging => true,
                // A forced restore must not keep rows that others have written since.
                _ if self.options.existing == Existing::Replace => true,
                // Without a mark, only the comparison shows that the table is still the same.
                Stage::Creating { unmarked, .. } => !unmarked.is_empty(),
                _ => false,
            };
            return Ok(Started {
                id: earlier.id.0.clone(),
                is_continued: true,
                compares: self.options.compares || is_unsure,
            });
        }

        if self.options.existing == Existing::Replace {
            save_seen_by(
                &mut transaction,
                self.config,
                self.options.patience,
                progress,
            )?;
        }
        for (earlier, verdict) in &judged {
            if *verdict == Verdict::Discard {
                self.discard(&mut transaction, earlier)?;
            }
        }
        if self.options.existing == Existing::Replace {
            drop_all(&mut transaction)?;
        } else if let Some(appended) = self.appended {
            // An import that needed it would have stopped this run. Its position may be forgotten.
            drop_table(&mut transaction, &appended.staging)?;
        }
        self.check_target(&mut transaction)?;

        let id = self.store_position(&mut transaction)?;
        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;

        Ok(Started {
            id: id.to_owned(),
            is_continued: false,
            compares: self.options.compares,
        })
    }

    /// Returns true if the staging table has the columns and types that this run would give it.
    fn has_own_staging_table(&self, transaction: &mut Transaction<'_>) -> Result<bool> {
        let [staging] = self.schema.tables.as_slice() else {
            return Ok(false);
        };
        let sql = "SELECT count(*) FROM sqlite_schema WHERE sql = ? COLLATE NOCASE";
        Ok(transaction.query_scalar::<i64>(sql, (staging.sql.as_str(),))? > 0)
    }

    /// Stores the first position, and returns its key.
    fn store_position(&self, transaction: &mut Transaction<'_>) -> Result<&str> {
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {STATE_TABLE} \
             (source TEXT PRIMARY KEY, step INTEGER, rows INTEGER) WITHOUT ROWID"
        );
        transaction.execute(&create, ())?;

        // Without --table, equal files with different names have one id, but different tables.
        let mut id = self.identity.id();
        let of_id = format!("FROM {STATE_TABLE} WHERE source = ?");
        if let Some(alias) = self.identity.alias()
            && transaction.query_scalar::<i64>(&format!("SELECT count(*) {of_id}"), (id,))? > 0
        {
            id = alias;
        }

        transaction.execute(&format!("DELETE {of_id}"), (id,))?;
        marks::remove_unused(transaction)?;
        let sql = format!("INSERT OR REPLACE INTO {STATE_TABLE} VALUES (?, 0, 0)");
        transaction.execute(&sql, (id,))?;
        marks::record(transaction, id, self.identity.tables())?;
        Ok(id)
    }

    /// Removes the position of an interrupted import, and what it has created.
    fn discard(&self, transaction: &mut Transaction<'_>, earlier: &Earlier) -> Result<()> {
        match (&earlier.stage, self.identity.table()) {
            (Stage::Creating { .. }, _) => self.drop_created(transaction)?,
            (Stage::Staging, Some(table)) => drop_table(transaction, &staging_table(table))?,
            (Stage::Added { .. } | Stage::Dropped, Some(table)) => {
                Added::remove(transaction, table)?;
            }
            _ => {}
        }
        remove_position(transaction, &earlier.id.0)
    }

    /// Drops the tables of the file, whose marks were checked, and the views that equal the file's.
    fn drop_created(&self, transaction: &mut Transaction<'_>) -> Result<()> {
        let mut names = self.identity.tables().to_vec();
        let sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'view'";
        for (name, sql) in transaction.query_as::<(String, String)>(sql, ())? {
            if self.schema.others.iter().any(|own| own.sql == sql) {
                names.push(name);
            }
        }

        drop_objects(transaction, |name| {
            names.iter().any(|own| own.eq_ignore_ascii_case(name))
        })
    }

    /// Returns true if the copy creates an object with this name.
    fn creates(&self, name: &str) -> bool {
        let mut names = self.schema.names();
        names.any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Refuses to touch data that exists already.
    fn check_target(&self, transaction: &mut Transaction<'_>) -> Result<()> {
        let mut existing = objects(transaction)?;
        if self.options.existing == Existing::Keep {
            existing.retain(|(_, name)| self.creates(name));
        }
        refuse(&self.config.database, &existing, self.options.existing)
    }
}
