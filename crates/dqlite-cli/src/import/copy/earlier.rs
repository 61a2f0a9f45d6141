//! Interrupted imports, and what a new run does about each of them.
//!
//! An interrupted import concerns a new run if it has the same table, whatever its file and its
//! options were. A dump or an SQLite file has no single table, so there the file decides.
//!
//! | the earlier run had | same file | another file |
//! |---|---|---|
//! | created nothing | begin | begin |
//! | created what is dropped now | begin | begin |
//! | written to a table that another with rows has replaced | refuse | refuse |
//! | created tables of which some are dropped | refuse (1) | |
//! | staged rows for an existing table | continue; begin if options or types differ | refuse (1) |
//! | created the table | continue; refuse (1) if the options differ | refuse |
//! | added its rows to an existing table | only report that (2) (3) | refuse (2) |
//!
//! 1. `--restart` removes what the earlier run has created, and begins. It drops only tables that
//!    have the marks of that run.
//! 2. `--restart` begins if the table was emptied, because then no row can be there twice. A view
//!    never counts as emptied, nor does a table whose trigger has left it empty.
//! 3. The run is refused if it has `--restart` and the table was not emptied, or the reverse.
//!
//! A position without a record of its tables refuses each run that has a table.

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::{Behavior, Config};

use super::added::Added;
use super::marks::{Holder, Marks};
use super::steps::STEPS_OF_APPEND;
use super::tables::exists;
use super::target::{Present, definitions, is_empty_table};
use super::{CopyOptions, Existing};
use crate::cli::failure::{Failure, Result};
use crate::cli::retry;
use crate::file::schema::STATE_TABLE;
use crate::format::quoted_text;
use crate::import::identity::{Identity, StoredId};
use crate::import::text::loaded::staging_table;

/// An interrupted import.
#[derive(Debug)]
pub(crate) struct Earlier {
    pub(crate) id: StoredId,
    pub(crate) stage: Stage,
}

/// How far an interrupted import has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has stored only its position. A table with its name belongs to somebody else.
    Begun,
    /// Somebody has dropped the table with its rows. A table with its name is empty.
    Dropped,
    /// Another table has the name of this one. It may have got the rows, as in a migration.
    Replaced { table: String },
    /// It fills the staging table. The existing table has none of its rows.
    Staging,
    /// It fills tables that it has created.
    Creating {
        /// One of its tables that somebody has dropped.
        dropped: Option<String>,
        /// The tables that have no mark, and so may be somebody else's.
        unmarked: Vec<String>,
    },
    /// It has added its rows to an existing table.
    Added {
        /// True if the table is empty, and no trigger is known to have left it so.
        is_table_empty: bool,
        /// False if it is known that the table took none of the rows.
        has_added_any: bool,
    },
}

/// What a new run does about an interrupted import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Continue,
    /// Reports that the rows were added, and removes the position.
    Finish,
    /// Removes the position and what the import has created.
    Discard,
    Ignore,
}

impl Earlier {
    /// What the database has before a run. Fails if an interrupted import forbids the run.
    pub(crate) fn present(
        config: &Config,
        own: &Identity,
        options: CopyOptions,
    ) -> Result<Present> {
        retry::once_reached(options.patience, || {
            let mut connection = Connection::open(config)?;
            let mut transaction = connection.transaction_with(Behavior::Deferred)?;
            let judged = Self::judge_all(&mut transaction, own, options)?;
            if judged.iter().any(|(_, it)| *it == Verdict::Continue) {
                return Ok(Present::UnfinishedCopy);
            }
            Present::of_objects(&mut transaction)
        })
    }

    /// The interrupted imports that concern a run, each with its verdict. Fails if one of them
    /// forbids the run.
    pub(crate) fn judge_all(
        transaction: &mut Transaction<'_>,
        own: &Identity,
        options: CopyOptions,
    ) -> Result<Vec<(Self, Verdict)>> {
        if !exists(transaction, STATE_TABLE)? {
            return Ok(Vec::new());
        }
        let sql = format!("SELECT source, step FROM {STATE_TABLE}");
        let stored: Vec<(String, i64)> = transaction.query_as(&sql, ())?;

        let mut judged = Vec::new();
        for (id, step) in stored {
            let id = StoredId(id);
            // A restore takes the whole database, so it has no use for other imports.
            let is_restore = options.existing != Existing::Keep;
            if is_restore && !own.is(&id) {
                continue;
            }
            // After a forced restore, the database has the objects of the file and no others.
            if options.existing == Existing::Replace
                && !definitions(transaction)?.is_subset(own.definitions())
            {
                continue;
            }

            let marks = Marks::read(transaction, &id.0)?;
            if marks.tables().is_empty() && !own.tables().is_empty() {
                if is_restore {
                    continue;
                }
                return Err(unknown_tables(&id));
            }
            let Some(stage) = stage_if_concerned(transaction, own, &id, step, &marks)? else {
                continue;
            };

            let earlier = Self { id, stage };
            let verdict = match earlier.judge(own, options.restart) {
                // The restore cannot continue, so it treats the tables as anybody's.
                Err(_) if is_restore => Verdict::Ignore,
                verdict => verdict?,
            };
            judged.push((earlier, verdict));
        }
        Ok(judged)
    }

    /// Applies the table at the top of this file.
    fn judge(&self, own: &Identity, restart: bool) -> Result<Verdict> {
        let is_same_file = own.has_file_of(&self.id);
        let table = own.table().unwrap_or_default();
        let forget = statement_to_forget(&self.id);

        match &self.stage {
            Stage::Dropped => Ok(Verdict::Discard),
            Stage::Replaced { table } => Err(Failure::unsafe_without_force(format!(
                "the table {table} was replaced since an interrupted import wrote to it. Nothing \
                 was changed. Rename or drop that table. Or, to keep it and forget that import, \
                 run this statement:\n{forget}"
            ))),

            Stage::Added { is_table_empty, .. } if *is_table_empty && restart => {
                Ok(Verdict::Discard)
            }
            Stage::Added {
                is_table_empty,
                has_added_any,
            } => {
                let was_emptied = *is_table_empty && *has_added_any;
                self.judge_added(own, restart, was_emptied)
            }

            Stage::Creating { unmarked, dropped }
                if is_same_file && !unmarked.is_empty() && (restart || dropped.is_some()) =>
            {
                Err(Failure::unsafe_without_force(format!(
                    "cannot start over: it is unknown whether the interrupted import has created \
                     these tables: {}. Nothing was changed. Drop or rename them, and run the \
                     command again",
                    unmarked.join(", ")
                )))
            }
            Stage::Creating {
                dropped: Some(table),
                ..
            } if !restart => Err(Failure::unsafe_without_force(format!(
                "the table {table} was dropped since an interrupted import of this file created \
                 it. Nothing was changed. --restart drops the other tables of that import, and \
                 starts over"
            ))),

            _ if own.is(&self.id) && !restart => Ok(Verdict::Continue),

            // The import of the other file may be running.
            Stage::Begun if !is_same_file => Ok(Verdict::Ignore),
            Stage::Begun => Ok(Verdict::Discard),

            Stage::Staging if is_same_file || restart => Ok(Verdict::Discard),
            Stage::Staging => Err(Failure::unsafe_without_force(format!(
                "an import of another file into the table {table} is running or was interrupted. \
                 It has added no row yet. Nothing was changed. --restart discards that import"
            ))),

            Stage::Creating { .. } if is_same_file && restart => Ok(Verdict::Discard),
            Stage::Creating { .. } if is_same_file => Err(Failure::unsafe_without_force(
                "an import of this file with other options was interrupted. Nothing was changed. \
                 The same options continue it. --restart drops its tables, and starts over",
            )),
            // The table may have been in use for months, so not even --restart drops it.
            Stage::Creating { .. } => Err(Failure::unsafe_without_force(format!(
                "an unfinished import of another file, or of another version of this file, has \
                 created the table {table}. Nothing was changed. To start over, drop the table. To \
                 add to its rows, first run this statement:\n{forget}"
            ))),
        }
    }

    /// Judges an import that has added its rows to an existing table.
    fn judge_added(&self, own: &Identity, restart: bool, was_emptied: bool) -> Result<Verdict> {
        let table = own.table().unwrap_or_default();
        if was_emptied {
            return Err(Failure::unsafe_without_force(format!(
                "an interrupted import has added rows to the table {table}, but the table is empty \
                 now. Nothing was changed. --restart adds the rows of this file"
            )));
        }

        if !own.has_file_of(&self.id) {
            return Err(Failure::unsafe_without_force(format!(
                "an interrupted import of another file, or of another version of this file, has \
                 added its rows to the table {table}. Nothing was changed. To add the rows of this \
                 file as well, first run this statement:\n{}",
                statement_to_forget(&self.id)
            )));
        }

        if restart {
            return Err(Failure::failed(format!(
                "cannot start over: an earlier run has added the rows of this file to the table \
                 {table}. Nothing was changed. Run the command without --restart to finish that \
                 import, which adds no row. A further run then adds all rows again"
            )));
        }
        Ok(Verdict::Finish)
    }
}

fn statement_to_forget(id: &StoredId) -> String {
    let source = quoted_text(&id.0);
    format!("DELETE FROM {STATE_TABLE} WHERE source = {source}")
}

/// The refusal for a position in the stored format that had no marks.
fn unknown_tables(id: &StoredId) -> Failure {
    Failure::unsafe_without_force(format!(
        "an interrupted import has not recorded its tables, so they may have some of these rows. \
         Nothing was changed. Drop the tables that it has left unfinished. Then run this \
         statement, and the command again:\n{}",
        statement_to_forget(id)
    ))
}

/// The stage of an import, unless it writes elsewhere than `own`.
fn stage_if_concerned(
    transaction: &mut Transaction<'_>,
    own: &Identity,
    id: &StoredId,
    step: i64,
    marks: &Marks,
) -> Result<Option<Stage>> {
    let recorded = marks.tables();
    let is_concerned = match own.table() {
        Some(table) => recorded.iter().any(|it| it.eq_ignore_ascii_case(table)),
        None => own.has_file_of(id),
    };
    if !is_concerned {
        return Ok(None);
    }

    let stage = stage(transaction, own, id, step, marks)?;
    // A dump needs its position for its other tables.
    let is_elsewhere = own.table().is_some() && recorded.len() > 1 && stage == Stage::Dropped;
    Ok((!is_elsewhere).then_some(stage))
}

/// How far an import has come with the tables of `own`.
fn stage(
    transaction: &mut Transaction<'_>,
    own: &Identity,
    id: &StoredId,
    step: i64,
    marks: &Marks,
) -> Result<Stage> {
    if step == 0 {
        return Ok(Stage::Begun);
    }
    if let Some(table) = own.table()
        && id.appends()
        && step < STEPS_OF_APPEND
    {
        let is_staged = exists(transaction, &staging_table(table))?;
        return Ok(if is_staged {
            Stage::Staging
        } else {
            Stage::Dropped
        });
    }

    let (mut dropped, mut unmarked) = (Vec::new(), Vec::new());
    for table in own.tables() {
        match marks.holder(table) {
            Holder::Marked => {}
            Holder::Unmarked => unmarked.push(table.clone()),
            Holder::NothingYet if own.table().is_none() => {}
            Holder::Nothing | Holder::NothingYet => dropped.push(table.clone()),
            // A file with rows can go into the new table, and no row is there twice.
            Holder::Other if own.table().is_some() && is_empty_table(transaction, table)? => {
                return Ok(Stage::Dropped);
            }
            Holder::Other => {
                return Ok(Stage::Replaced {
                    table: table.clone(),
                });
            }
        }
    }
    if !dropped.is_empty() && dropped.len() == own.tables().len() {
        return Ok(Stage::Dropped);
    }

    if let Some(table) = own.table()
        && id.appends()
    {
        let added = Added::read(transaction, table)?;
        let stayed_empty = added.as_ref().is_some_and(|added| added.stayed_empty);
        return Ok(Stage::Added {
            is_table_empty: !stayed_empty && is_empty_table(transaction, table)?,
            has_added_any: added.is_none_or(|added| added.rows > 0),
        });
    }
    let dropped = dropped.pop();
    Ok(Stage::Creating { dropped, unmarked })
}
