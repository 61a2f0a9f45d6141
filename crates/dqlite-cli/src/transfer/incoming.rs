//! `dqlite import` and `dqlite restore`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dqlite_client::Config;
use dqlite_client::blocking::Connection;
use serde_json::json;

use super::backup::{self, BackupOptions, From};
use super::copy::{self, ClusterCopy, Copied, CopyOptions, Existing};
use super::database::Database;
use super::failure::{Failure, Result};
use super::input::{Content, Input};
use super::new_node::NewNode;
use super::progress::{Progress, Unit, counted};
use super::schema::Schema;
use super::source::{self, Source};
use super::text::loaded::LoadedTable;
use super::text::options::{BadRows, FileFormat, TextOptions};
use super::text::target::TargetColumn;
use super::text::{self, rejected};
use super::{Common, Report, digest, partial};
use crate::cli::exit_status::ExitStatus;
use crate::cli::target::node_address;

const IMPORT_EXAMPLES: &str = "\
Examples:
  dqlite import old.db localhost:9001 app                       an SQLite database
  dqlite import dump.sql localhost:9001 copy                    SQL text of .dump
  dqlite import people.csv localhost:9001 app --table people    rows of a spreadsheet

After Ctrl-C or a failure, the same command continues where it stopped.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  dqlite restore app.db localhost:9001 new            fill a new database
  dqlite restore app.db localhost:9001 app --force    replace the content, which is saved first
  dqlite restore app.db app --into data/n1 --address localhost:9001
                                                      the first node of a new cluster";

/// The refused rows that are named.
const NAMED_ROWS: usize = 5;

/// Options of `dqlite import`.
#[derive(Debug, clap::Args)]
#[command(after_help = IMPORT_EXAMPLES)]
pub(crate) struct Import {
    /// An SQLite database, a backup, SQL text of `.dump`, or a file with rows: CSV, TSV or JSON.
    /// `-` reads stdin.
    file: PathBuf,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    text: TextOptions,
    /// Start over if an earlier import of this file was interrupted.
    #[arg(long)]
    restart: bool,
    /// Do not verify the data by reading it back.
    #[arg(long)]
    no_compare: bool,
}

/// Options of `dqlite restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct Restore {
    /// A backup, or any SQLite database.
    file: PathBuf,
    #[command(flatten)]
    common: Common,
    /// Replace what the database contains. It is saved to a file first.
    #[arg(long)]
    force: bool,
    /// Do not verify the data by reading it back.
    #[arg(long)]
    no_compare: bool,
    /// Create the data directory of a new cluster's first node, without a running cluster. Large
    /// databases are restored fastest this way.
    #[arg(
        long,
        value_name = "DIR",
        requires = "address",
        conflicts_with = "force"
    )]
    into: Option<PathBuf>,
    /// The address of that node.
    #[arg(long, value_name = "HOST:PORT", requires = "into", value_parser = node_address)]
    address: Option<String>,
}

impl Import {
    pub(crate) fn run(&self) -> anyhow::Result<ExitStatus> {
        self.common.run(|progress| {
            let config = self.common.config()?;
            let options = CopyOptions {
                existing: Existing::Keep,
                restart: self.restart,
                compares: !self.no_compare,
                patience: self.common.patience,
            };
            copy_file(&config, &self.file, &self.text, options, progress)
        })
    }
}

impl Restore {
    pub(crate) fn run(&self) -> anyhow::Result<ExitStatus> {
        self.common.run(|progress| {
            let config = self.common.config()?;
            if let (Some(directory), Some(address)) = (&self.into, &self.address) {
                self.common.refuse_target("--into creates a cluster")?;
                let node = NewNode {
                    directory,
                    address,
                    database: &config.database,
                };
                return node.restore(&self.file, progress);
            }
            let options = CopyOptions {
                existing: if self.force {
                    Existing::Replace
                } else {
                    Existing::Refuse
                },
                restart: false,
                compares: !self.no_compare,
                patience: self.common.patience,
            };
            let text = TextOptions::default();
            copy_file(&config, &self.file, &text, options, progress)
        })
    }
}

fn copy_file(
    config: &Config,
    file: &Path,
    text: &TextOptions,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    if let Some(path) = &text.rejects {
        if text.on_bad_row != BadRows::Skip {
            return Err(Failure::usage("--rejects needs --on-bad-row skip"));
        }
        rejected::check(path)?;
    }
    partial::remove_at_signals(". What was copied is kept; the same command continues")?;
    let begun = Instant::now();
    let input = Input::open(file, progress)?;
    let (source, loaded) = open(config, &input, text, progress)?;
    let schema = Schema::read(&mut &source.database, None)?;
    let rehearsed = rehearse(&source, &schema, options.existing);
    rehearsed.map_err(|error| error.during(&input).followed_by("Nothing was changed"))?;
    let copy = ClusterCopy {
        config,
        source: &source.database,
        id: &source.id,
        schema: &schema,
        appended: loaded.as_ref().and_then(|loaded| loaded.appended.as_ref()),
        options,
    };
    if options.existing == Existing::Replace {
        save_existing(&copy, progress)?;
    }
    let copied = copy.run(progress)?;
    for (line, reason) in copied.refused.iter().take(NAMED_ROWS) {
        progress.note(&format!("left out: {input}:{line}: {reason}"));
    }
    if let (Some(path), Some(loaded)) = (&text.rejects, &loaded)
        && loaded.skipped + copied.refused.len() as u64 > 0
    {
        rejected::write(path, &source.database, loaded, &copied.refused)?;
    }
    let skipped = loaded.map_or(0, |loaded| loaded.skipped) + copied.refused.len() as u64;
    Ok(report_copy(
        &input.name,
        config,
        &copied,
        skipped,
        begun.elapsed(),
    ))
}

/// Opens a file of any kind as a database.
fn open(
    config: &Config,
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<(Source, Option<LoadedTable>)> {
    let format = match input.content() {
        Content::Other => options.format_of(input)?,
        Content::Sqlite | Content::Lz4 => FileFormat::Sqlite,
    };
    // JSON lines of an empty table are empty.
    if format == FileFormat::Sqlite || input.bytes == 0 && format != FileFormat::Jsonl {
        return Ok((Source::open(input, progress)?, None));
    }
    progress.begin("reading", Unit::Bytes, 0, input.bytes);
    let mut id = format!("{} {options:?}", digest::of_file(&input.path, progress)?);
    let columns_of = |table: &str| {
        let mut connection = Connection::open(config)?;
        if copy::is_unfinished(&mut connection, &id)? {
            // An earlier run creates this table.
            return Ok(Vec::new());
        }
        TargetColumn::all(&mut connection, table)
    };
    let (database, loaded) = text::load(input, format, options, columns_of, progress)?;
    if loaded
        .as_ref()
        .is_some_and(|loaded| loaded.appended.is_some())
    {
        id.push_str(" appended");
    }
    Ok((Source::loaded(database, id), loaded))
}

/// Finds what a node would refuse, such as an unknown collation, before anything is changed.
fn rehearse(source: &Source, schema: &Schema, existing: Existing) -> Result<()> {
    schema.require_all_rows()?;
    let empty = Database::temporary()?;
    let tables = schema.tables.iter().map(|table| (&table.name, &table.sql));
    let others = schema.indexes.iter().chain(&schema.others);
    for (name, sql) in tables.chain(others.map(|object| (&object.name, &object.sql))) {
        let created = empty.execute(sql).map_err(Failure::from);
        created.map_err(|error| error.during(format_args!("cannot create {name}")))?;
    }
    if existing == Existing::Replace {
        // The quick check does not notice rows that violate a unique index.
        source::check_integrity(&source.database, "integrity_check")?;
    }
    Ok(())
}

/// Saves the content of a database that will be replaced.
fn save_existing(copy: &ClusterCopy<'_>, progress: &mut Progress) -> Result<()> {
    if !copy.replaces_data()? {
        return Ok(());
    }
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let name = copy.config.database.replace('/', "_");
    let path = PathBuf::from(format!("{name}-before-restore-{}.db", now.as_secs()));
    let options = BackupOptions {
        from: From::Leader,
        is_fresh: false,
        compresses: false,
        overwrites: false,
        has_digest: false,
        patience: copy.options.patience,
    };
    let saved = backup::run(copy.config, &path, &options, progress);
    let saved = saved.map_err(|error| error.during("the present content cannot be saved"))?;
    progress.note(&format!(
        "the present content is saved in {}",
        saved.path.display()
    ));
    Ok(())
}

fn report_copy(
    file: &Path,
    config: &Config,
    copied: &Copied,
    skipped: u64,
    time: Duration,
) -> Report {
    let rows = copied.rows - copied.refused.len() as u64;
    let left_out = match skipped {
        0 => String::new(),
        rows => format!(", {} left out", counted(rows, "row")),
    };
    let seconds = time.as_secs_f64();
    let compared = if copied.compared {
        ", compared with the file"
    } else {
        ""
    };
    let continued = if copied.continued { " (continued)" } else { "" };
    let (what, count) = (file.display(), counted(rows, "row"));
    let tables = counted(copied.tables, "table");
    let place = format!("{tables} copied to {}", config.database);
    Report {
        text: format!(
            "{what}: {count} in {place}{left_out}{compared}, in {seconds:.1} s{continued}"
        ),
        json: json!({
            "file": file,
            "database": config.database,
            "tables": copied.tables,
            "rows": rows,
            "skipped": skipped,
            "compared": copied.compared,
            "continued": copied.continued,
            "seconds": seconds,
        }),
    }
}
