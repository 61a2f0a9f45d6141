//! Interrupted imports, and what a new run does about each of them.
//!
//! An interrupted import concerns a new run if it has the same table, whatever its file and its
//! options were. A dump or an SQLite file has no single table, so there the file decides.
//!
//! | the earlier run had | same file | another file |
//! |---|---|---|
//! | created nothing | begin | begin |
//! | created what is dropped now | begin | begin |
//! | staged rows for an existing table | continue; begin if the options differ | refuse (1) |
//! | created the table | continue; refuse (1) if the options differ | refuse |
//! | added its rows to an existing table | only report that; refuse `--restart` (2) | refuse (2) |
//!
//! 1. `--restart` removes what the earlier run has created, and begins.
//! 2. `--restart` begins if the table is empty, because then no row can be there twice.

use dqlite_client::blocking::Transaction;

use super::steps::{Position, STEPS_OF_APPEND};
use super::{CopyOptions, Existing};
use crate::cli::failure::{Failure, Result};
use crate::file::schema::{STATE_TABLE, quoted};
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has stored only its position. A table with its name belongs to somebody else.
    Begun,
    /// Somebody has dropped the table with its rows.
    Dropped,
    /// It fills the staging table. The existing table has none of its rows.
    Staging,
    /// It fills tables that it has created.
    Creating,
    /// It has added its rows to an existing table.
    Added { is_table_empty: bool },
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
        let sql = format!("SELECT source, step, rows FROM {STATE_TABLE}");
        let stored: Vec<(String, i64, i64)> = transaction.query_as(&sql, ())?;

        let mut judged = Vec::new();
        for (id, step, rows) in stored {
            let id = StoredId(id);
            let is_concerned = match options.existing {
                Existing::Keep => own.is_concerned_by(&id),
                // A restore takes the whole database, so it has no use for other imports.
                Existing::Refuse | Existing::Replace => own.is(&id),
            };
            if is_concerned {
                let stage = stage(transaction, own, &id, Position { step, rows })?;
                let earlier = Self { id, stage };
                let verdict = earlier.judge(own, options.restart)?;
                judged.push((earlier, verdict));
            }
        }
        Ok(judged)
    }

    /// Applies the table at the top of this file.
    fn judge(&self, own: &Identity, restart: bool) -> Result<Verdict> {
        let is_same_file = own.has_file_of(&self.id);
        let table = own.table().unwrap_or_default();
        let forget = format!(
            "DELETE FROM {STATE_TABLE} WHERE source = {}",
            quoted_text(&self.id.0)
        );

        match self.stage {
            Stage::Dropped => Ok(Verdict::Discard),

            Stage::Added { is_table_empty } if is_table_empty && restart => Ok(Verdict::Discard),
            Stage::Added { .. } if is_same_file && !restart => Ok(Verdict::Finish),
            Stage::Added { .. } if is_same_file => Err(Failure::failed(format!(
                "cannot start over: an earlier run has added the rows of this file to the table \
                 {table}, which is not empty. Nothing was changed. Run the command without \
                 --restart to finish that import, which adds no row. A further run then adds all \
                 rows again"
            ))),
            Stage::Added { .. } => Err(Failure::unsafe_without_force(format!(
                "an interrupted import of another file, or of another version of this file, has \
                 added its rows to the table {table}. Nothing was changed. To add the rows of this \
                 file as well, first run this statement:\n{forget}"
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

            Stage::Creating if is_same_file && restart => Ok(Verdict::Discard),
            Stage::Creating if is_same_file => Err(Failure::unsafe_without_force(
                "an import of this file with other options was interrupted. Nothing was changed. \
                 The same options continue it. --restart drops its tables, and starts over",
            )),
            // The table may have been in use for months, so not even --restart drops it.
            Stage::Creating => Err(Failure::unsafe_without_force(format!(
                "an unfinished import of another file, or of another version of this file, has \
                 created the table {table}. Nothing was changed. To start over, drop the table. To \
                 add to its rows, first run this statement:\n{forget}"
            ))),
        }
    }
}

fn stage(
    transaction: &mut Transaction<'_>,
    own: &Identity,
    id: &StoredId,
    position: Position,
) -> Result<Stage> {
    if position.step == 0 {
        return Ok(Stage::Begun);
    }
    let Some(table) = own.table() else {
        return Ok(Stage::Creating);
    };

    let is_staging = id.appends() && position.step < STEPS_OF_APPEND;
    let holder = if is_staging {
        staging_table(table)
    } else {
        table.to_owned()
    };
    if !exists(transaction, &holder)? {
        return Ok(Stage::Dropped);
    }
    if is_staging {
        return Ok(Stage::Staging);
    }
    if !id.appends() {
        return Ok(Stage::Creating);
    }

    let sql = format!("SELECT EXISTS (SELECT * FROM {})", quoted(table));
    let is_table_empty = transaction.query_scalar::<i64>(&sql, ())? == 0;
    Ok(Stage::Added { is_table_empty })
}

/// Returns true if the database has a table or a view with this name.
pub(super) fn exists(transaction: &mut Transaction<'_>, name: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema \
               WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (name,))? > 0)
}
