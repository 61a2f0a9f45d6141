//! Prepares the import of a CSV or JSON file, whose rows go into one table.

use dqlite_client::blocking::Connection;
use dqlite_client::{Behavior, Config};
use serde_json::json;

use super::copy::added::{self, Added};
use super::copy::earlier::{Earlier, Stage, Verdict};
use super::copy::{Copied, CopyOptions};
use super::identity::{Identity, StoredId};
use super::report;
use super::text::loaded::LoadedTable;
use super::text::options::{FileFormat, TextOptions};
use super::text::target::{ShownType, TargetColumn, shown_types};
use super::text::{self, rejected};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::cli::retry;
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::schema::is_own;

/// A file with rows, and its destination.
pub(super) struct RowsFile<'a> {
    pub(super) config: &'a Config,
    pub(super) input: &'a Input,
    pub(super) format: FileFormat,
    pub(super) text: &'a TextOptions,
    pub(super) options: CopyOptions,
}

/// What is left to do for a file with rows.
pub(super) enum Prepared {
    Copy(Box<(Database, LoadedTable, Identity)>),
    /// An earlier run has added the rows, and this one has finished that import.
    Finished(Report),
}

/// What the cluster has of the table.
struct Target {
    /// None if the import creates the table.
    columns: Vec<TargetColumn>,
    shown_types: Vec<ShownType>,
    /// The imports of this file that have added their rows.
    added_by: Vec<StoredId>,
    added: Option<Added>,
}

impl RowsFile<'_> {
    /// Loads the file, unless an earlier run has added its rows. `digest` is that of the file.
    pub(super) fn prepare(&self, digest: &str, progress: &mut Progress) -> Result<Prepared> {
        let table = self.text.table_name(self.input);
        if is_own(&table) {
            let text = format!("the name {table} is reserved. Choose another with --table");
            return Err(Failure::usage(text));
        }
        let default = TextOptions::default().table_name(self.input);
        let mut identity = Identity::of_rows(digest, self.text, &table, &default);

        let read = || self.read_target(&identity, &table);
        let target = retry::once_reached(self.options.patience, read)?;
        if !target.added_by.is_empty() {
            let report = self.finish(&table, &target, progress)?;
            return Ok(Prepared::Finished(report));
        }

        let (database, loaded) = self.load(&target, progress)?;
        if loaded.appended.is_some() {
            identity.append();
        }
        Ok(Prepared::Copy(Box::new((database, loaded, identity))))
    }

    fn read_target(&self, identity: &Identity, table: &str) -> Result<Target> {
        let mut connection = Connection::open(self.config)?;
        let mut transaction = connection.transaction_with(Behavior::Deferred)?;
        let columns = TargetColumn::all(&mut transaction, table)?;
        let mut target = Target {
            shown_types: shown_types(&mut transaction, table, &columns)?,
            columns,
            added_by: Vec::new(),
            added: None,
        };

        for (earlier, verdict) in Earlier::judge_all(&mut transaction, identity, self.options)? {
            if verdict == Verdict::Finish {
                target.added = Added::read(&mut transaction, table)?;
                target.added_by.push(earlier.id);
            } else if matches!(earlier.stage, Stage::Creating { .. }) {
                // This run continues to fill the table, or creates it again.
                target.columns.clear();
            }
        }
        Ok(target)
    }

    fn load(&self, target: &Target, progress: &mut Progress) -> Result<(Database, LoadedTable)> {
        text::load_rows(
            self.input,
            self.format,
            self.text,
            &target.columns,
            &target.shown_types,
            progress,
        )
    }

    /// Reports what an earlier run has added, and ends that import.
    fn finish(&self, table: &str, target: &Target, progress: &mut Progress) -> Result<Report> {
        let is_counted = target.added.is_some();
        let added = target.added.clone().unwrap_or_default();

        // The refused lines are dropped with the position, so their file comes first.
        if let Some(path) = &self.text.rejects
            && added.skipped > 0
        {
            let written = self.load(target, progress).and_then(|(database, loaded)| {
                rejected::write(path, &database, &loaded, &added.refused)
            });
            let advice = "An earlier run has added the rows. The command finishes that import with \
                          the options of that run, or without --rejects";
            written.map_err(|failure| failure.followed_by(advice))?;
        }

        let ids: Vec<&str> = target.added_by.iter().map(|id| id.0.as_str()).collect();
        report::name_refused(self.input, &added.refused, progress);
        let finished = added::finish(self.config, &ids, table, self.options.patience);
        finished.map_err(|failure| report::with_rejects(failure, self.text))?;
        Ok(self.report(table, &added, is_counted))
    }

    fn report(&self, table: &str, added: &Added, is_counted: bool) -> Report {
        let copied = Copied {
            tables: 1,
            rows: added.rows,
            continued: true,
            ..Copied::default()
        };
        let mut json = report::of_copy(self.input, self.config, &copied, added.skipped).json;
        json["added_earlier"] = json!(true);
        json["counted"] = json!(is_counted);

        let (rows, left_out) = if is_counted {
            (counted(added.rows, "row"), report::left_out(added.skipped))
        } else {
            let doubt = ", and may have left out some without a record";
            ("the rows".to_owned(), doubt.to_owned())
        };
        let text = format!(
            "{}: an earlier run added {rows} to the table {table} of {}{left_out}. This run added \
             none, and finished that import. A further run would add the rows again",
            self.input, self.config.database
        );
        Report { text, json }
    }
}
