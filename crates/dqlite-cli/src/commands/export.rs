//! `dqlite export`.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Instant;

use dqlite_client::Config;
use serde_json::json;

use super::transfer::Common;
use crate::backup::{self, BackupOptions};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::export::Export;
use crate::export::dump;
use crate::export::row_writer::ExportFormat;
use crate::file::database::Database;
use crate::file::integrity::NO_MODULE;

const EXAMPLES: &str = "\
Examples:
  dqlite export localhost:9001 app --table people -o people.csv
  dqlite export localhost:9001 app --query 'SELECT 1 AS one' --format jsonl
  dqlite export localhost:9001 app -o copy.db                  all tables, as an SQLite file";

/// Options of `dqlite export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ExportCommand {
    #[command(flatten)]
    common: Common,
    /// The new file. Without it, the rows are printed.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The table to export.
    #[arg(long, value_name = "TABLE", conflicts_with = "query")]
    table: Option<String>,
    /// The query whose rows are exported.
    #[arg(long, value_name = "SQL")]
    query: Option<String>,
    /// The format. Without it, the name of the file decides.
    #[arg(long, value_enum)]
    format: Option<ExportFormat>,
    /// Do not put an apostrophe in front of text that a spreadsheet would run as a formula.
    #[arg(long)]
    keep_formulas: bool,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

impl ExportCommand {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let Some(path) = &self.output else {
            return self.print_rows();
        };
        self.common.run(|config, progress| {
            let begun = Instant::now();
            let export = self.export(config)?;
            if export.format == ExportFormat::Sqlite {
                let options = BackupOptions {
                    overwrites: self.force,
                    ..BackupOptions::of_leader(self.common.patience)
                };
                let backup = backup::run(config, path, &options, progress)?;
                return Ok(backup.report(begun.elapsed()));
            }
            let exported = export.to_file(path, progress)?;
            let (rows, seconds) = (exported.rows, begun.elapsed().as_secs_f64());
            Ok(Report {
                text: format!(
                    "{}: {}, in {seconds:.1} s",
                    path.display(),
                    counted(rows, "row")
                ),
                json: json!({
                    "file": path, "rows": rows, "formulas": exported.formulas, "seconds": seconds,
                }),
            })
        })
    }

    /// Writes the rows to stdout.
    fn print_rows(&self) -> Result<ExitStatus> {
        let mut progress = Progress::new(self.common.progress);
        let config = self.common.config();
        let written = config.and_then(|config| {
            let export = self.export(&config)?;
            export.write(&mut io::BufWriter::new(io::stdout().lock()), &mut progress)
        });
        written.map_or_else(|error| progress.fail(error), |_| Ok(ExitStatus::Success))
    }

    fn export<'a>(&'a self, config: &'a Config) -> Result<Export<'a>> {
        let by_name = self.output.as_deref().and_then(ExportFormat::of);
        let format = self.format.or(by_name).ok_or_else(|| {
            Failure::usage(
                "the format is not clear; --format names it: csv, tsv, json, jsonl or sqlite",
            )
        })?;
        let has_rows = self.table.is_some() || self.query.is_some();
        if has_rows == (format == ExportFormat::Sqlite) {
            let text = if has_rows {
                "an SQLite file contains all tables: leave out --table and --query"
            } else {
                "name what to export: --table TABLE or --query SQL"
            };
            return Err(Failure::usage(text));
        }
        if format == ExportFormat::Sqlite && self.output.is_none() {
            return Err(Failure::usage("an SQLite file needs --output FILE"));
        }
        Ok(Export {
            config,
            table: self.table.as_deref(),
            query: self.query.as_deref().unwrap_or_default(),
            format,
            keeps_formulas: self.keep_formulas,
            overwrites: self.force,
            patience: self.common.patience,
        })
    }
}

/// Print a database file as SQL. Python's `iterdump` runs this.
#[derive(Debug, clap::Args)]
pub(crate) struct DumpFile {
    file: PathBuf,
}

impl DumpFile {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let written = dump::write(&mut &Database::open(&self.file)?, &[], &mut out);
        if let Err(mut failure) = written {
            if failure.message.contains(NO_MODULE) {
                let advice = ". Only nodes load extensions: use .dump in dqlite shell, or a backup";
                failure.message.push_str(advice);
            }
            return Err(failure);
        }
        out.flush()?;
        Ok(ExitStatus::Success)
    }
}
