//! `dqlite backup` and `dqlite export`.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::{Address, Config};
use serde_json::json;
use time::OffsetDateTime;

use super::transfer::Common;
use crate::backup::last_backup;
use crate::backup::retention::{Retention, Series};
use crate::backup::set::{self, BackupSet};
use crate::backup::{self, Backup, BackupOptions, From};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted, size};
use crate::cli::report::Report;
use crate::cli::target::duration;
use crate::export::Export;
use crate::export::row_writer::{ExportFormat, Exported};
use crate::file::partial;

const BACKUP_EXAMPLES: &str = "\
Examples:
  dqlite backup localhost:9001 app -o app.db                   an ordinary SQLite file
  dqlite backup localhost:9001 app -o latest.db --from leader  not from a follower
  dqlite backup localhost:9001 app -o backups --compress --keep daily=7
  dqlite backup localhost:9001 --all -o backups                every database

With --every 1h, the last two forms repeat the backup until the command is stopped.";

const EXPORT_EXAMPLES: &str = "\
Examples:
  dqlite export localhost:9001 app --table people -o people.csv
  dqlite export localhost:9001 app --query 'SELECT 1 AS one' --format jsonl
  dqlite export localhost:9001 app -o copy.db                  all tables, as an SQLite file";

/// After a failed backup, the next attempt follows at the latest after this time.
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);

/// Options of `dqlite backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = BACKUP_EXAMPLES)]
#[expect(clippy::struct_excessive_bools, reason = "options of the command line")]
pub(crate) struct BackupCommand {
    #[command(flatten)]
    common: Common,
    /// The new file, or a directory, where the file gets a timestamped name. With --all, --every,
    /// --keep or a final slash, the directory is created.
    #[arg(short, long, value_name = "PATH")]
    output: PathBuf,
    /// Copy every database, into a new directory with a timestamped name within the output.
    #[arg(long, conflicts_with = "force")]
    all: bool,
    /// The node to copy from: any (a follower with every acknowledged write, else the leader),
    /// leader, or an address (that node, even if it lags).
    #[arg(long, value_name = "NODE", default_value = "any")]
    from: String,
    /// With --from ADDRESS: wait until that node has every acknowledged write.
    #[arg(long)]
    fresh: bool,
    /// Compress the file with LZ4. `dqlite restore` and `lz4 -d` read it.
    #[arg(long)]
    compress: bool,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
    /// Repeat the backup at this interval, such as 1h, until the command is stopped. The output is
    /// a directory.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    every: Option<Duration>,
    /// Remove older backups from the directory: last=N, hourly=N, daily=N, weekly=N, monthly=N.
    #[arg(long, value_name = "RULES")]
    keep: Option<Retention>,
}

/// Options of `dqlite export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXPORT_EXAMPLES)]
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

impl BackupCommand {
    pub(crate) fn run(&self) -> anyhow::Result<ExitStatus> {
        self.common.run(|progress| {
            partial::remove_at_signals()?;
            let config = self.common.config()?;
            if self.all {
                self.common.refuse_database()?;
            }
            self.prepare_directory()?;
            let Some(interval) = self.every else {
                return self.once(&config, progress);
            };
            loop {
                let begun = Instant::now();
                let pause = match self.once(&config, progress) {
                    Ok(report) => {
                        progress.clear();
                        self.common.print(&report)?;
                        interval
                    }
                    Err(error) if error.status == ExitStatus::Usage => return Err(error),
                    Err(error) => {
                        progress.note(&format!("no backup: {}; trying again", error.message));
                        interval.min(MAX_RETRY_PAUSE)
                    }
                };
                thread::sleep(pause.saturating_sub(begun.elapsed()));
            }
        })
    }

    /// Creates the output, if the options show that it is meant to be a directory.
    fn prepare_directory(&self) -> Result<()> {
        let ends_with_slash = self.output.as_os_str().as_encoded_bytes().ends_with(b"/");
        let has_series = self.all || self.every.is_some() || self.keep.is_some();
        if self.output.is_dir() || !has_series && !ends_with_slash {
            return Ok(());
        }
        if self.output.exists() {
            let path = self.output.display();
            let text = format!("--all, --every and --keep need a directory, and {path} is not one");
            return Err(Failure::usage(text));
        }
        partial::create_directory(&self.output)
            .map_err(|error| Failure::unwritten(&self.output, &error))
    }

    fn once(&self, config: &Config, progress: &mut Progress) -> Result<Report> {
        let options = BackupOptions {
            from: match self.from.as_str() {
                "any" => From::Any,
                "leader" => From::Leader,
                address => From::Node(Address::parse(address)?),
            },
            is_fresh: self.fresh && self.from != "leader",
            compresses: self.compress,
            overwrites: self.force,
            has_digest: true,
            keeps_corrupt: true,
            patience: self.common.patience,
        };
        let begun = Instant::now();
        let is_directory = self.output.is_dir();
        if self.every.is_some() && !is_directory {
            let text = format!("the directory {} is gone", self.output.display());
            return Err(Failure::refused(text));
        }
        let series = if self.all {
            Series::All
        } else {
            Series::Of(&config.database)
        };
        let path = if is_directory {
            let name = series.name(OffsetDateTime::now_utc(), self.compress);
            self.output.join(name)
        } else {
            self.output.clone()
        };
        let report = if self.all {
            let backups = set::write(config, &path, &options, progress)?;
            let named = backups.iter().map(|(name, backup)| (name.as_str(), backup));
            announce(config, named, progress);
            report_set(&path, &backups, begun.elapsed())
        } else {
            let backup = backup::run(config, &path, &options, progress)?;
            announce(config, [(config.database.as_str(), &backup)], progress);
            report_backup(&backup, begun.elapsed())
        };
        if let Some(rules) = &self.keep {
            remove_expired(&self.output, rules, series, &path, progress)?;
        }
        Ok(report)
    }
}

/// Tells the nodes of the backups that have every acknowledged write.
fn announce<'b>(
    config: &Config,
    backups: impl IntoIterator<Item = (&'b str, &'b Backup)>,
    progress: &mut Progress,
) {
    let current = backups.into_iter().filter(|(_, backup)| backup.is_current);
    let names: Vec<&str> = current.map(|(name, _)| name).collect();
    if !names.is_empty()
        && let Err(error) = last_backup::report(config, &names)
    {
        progress.note(&format!("the metrics do not show this backup: {error}"));
    }
}

/// Parses the time between backups. Their names have one for each second.
fn interval(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time < Duration::from_secs(1) {
        return Err("backups are at least 1s apart".to_owned());
    }
    Ok(time)
}

/// Removes the backups that the rules do not keep. The new one stays, even if the clock went back.
fn remove_expired(
    directory: &Path,
    rules: &Retention,
    series: Series<'_>,
    new: &Path,
    progress: &mut Progress,
) -> Result<()> {
    for name in rules.expired(&partial::names_in(directory)?, series) {
        let path = directory.join(name);
        match series {
            _ if path == new => {}
            Series::Of(_) => backup::remove(&path)?,
            Series::All => match BackupSet::open(&path) {
                Ok(set) => set.remove()?,
                Err(error) => progress.note(&format!("not removed: {}", error.message)),
            },
        }
    }
    Ok(())
}

fn report_set(directory: &Path, backups: &[(String, Backup)], time: Duration) -> Report {
    let databases = backups.iter().map(|(name, backup)| {
        let mut database = backup.to_json();
        database["database"] = name.as_str().into();
        database
    });
    let databases: Vec<_> = databases.collect();
    let (count, seconds) = (
        counted(backups.len() as u64, "database"),
        time.as_secs_f64(),
    );
    let bytes = size(backups.iter().map(|(_, backup)| backup.bytes).sum());
    let doubt = if backups.iter().all(|(_, backup)| backup.is_current) {
        ""
    } else {
        ", from a node that may lack acknowledged writes"
    };
    let path = directory.display();
    Report {
        text: format!("{path}: {count}, {bytes}{doubt}, checked, in {seconds:.1} s"),
        json: json!({ "directory": directory, "databases": databases, "seconds": seconds }),
    }
}

fn report_backup(backup: &Backup, time: Duration) -> Report {
    let seconds = time.as_secs_f64();
    let mut json = backup.to_json();
    json["seconds"] = seconds.into();
    let text = backup.summary(seconds);
    Report { text, json }
}

impl ExportCommand {
    pub(crate) fn run(&self) -> anyhow::Result<ExitStatus> {
        if self.output.is_none() {
            return self.print_rows();
        }
        self.common.run(|progress| {
            partial::remove_at_signals()?;
            let config = self.common.config()?;
            let path = self.output.as_deref().unwrap_or(Path::new(""));
            let begun = Instant::now();
            let export = self.export(&config)?;
            if export.format == ExportFormat::Sqlite {
                let options = BackupOptions {
                    overwrites: self.force,
                    ..BackupOptions::of_leader(self.common.patience)
                };
                let backup = backup::run(&config, path, &options, progress)?;
                return Ok(report_backup(&backup, begun.elapsed()));
            }
            let exported = export.to_file(path, progress)?;
            note_changes(exported, progress);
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
    fn print_rows(&self) -> anyhow::Result<ExitStatus> {
        let mut progress = Progress::new(self.common.progress);
        let config = self.common.config();
        let written = config.and_then(|config| {
            let export = self.export(&config)?;
            export.write(&mut io::BufWriter::new(io::stdout().lock()), &mut progress)
        });
        match written {
            Ok(exported) => note_changes(exported, &mut progress),
            Err(failure) => return progress.fail(&failure),
        }
        Ok(ExitStatus::Success)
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

fn note_changes(exported: Exported, progress: &mut Progress) {
    for note in exported.notes() {
        progress.note(&note);
    }
}
