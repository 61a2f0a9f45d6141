//! Text files, which are loaded into a temporary database first. So a bad row or a damaged dump is
//! found before anything is sent, and the copy into the cluster is the same for all files.

mod csv;
mod decode;
mod dialect;
mod json_lines;
mod numbers;
mod records;
pub(super) mod rejected;
mod sql_dump;
mod table;

use std::path::{Path, PathBuf};

use clap::ValueEnum;

use super::database::Database;
use super::failure::{Failure, Result};
use super::partial::PartialDirectory;
use super::progress::Progress;

pub(super) use table::{Appended, LoadedTable};

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum FileFormat {
    /// An SQLite database, also compressed by `dqlite backup`.
    Sqlite,
    /// SQL text, as `.dump` of sqlite3 writes it.
    Sql,
    /// Values with a separator, as spreadsheets save them.
    Csv,
    /// A JSON object per line.
    Jsonl,
}

/// What to do with rows that have too few or too many values, or that the table refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum BadRows {
    /// Import nothing and name them.
    #[default]
    Stop,
    /// Leave them out and count them.
    Skip,
    /// Fill missing values with NULL; stop at all others.
    Pad,
}

/// The sign before the decimals of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Decimal {
    Point,
    Comma,
}

/// How text files are read.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Text files")]
pub(super) struct TextOptions {
    /// The format of the file, if its name and content do not show it.
    #[arg(long, value_enum)]
    pub(super) format: Option<FileFormat>,
    /// The table for the rows of a CSV or JSON file. It is created if it does not exist. Without
    /// this, it has the name of the file.
    #[arg(long, value_name = "TABLE")]
    pub(super) table: Option<String>,
    /// The field separator. By default it is detected.
    #[arg(long, value_name = "CHARACTER")]
    pub(super) separator: Option<char>,
    /// The encoding of the file, such as windows-1252 or utf-16le.
    #[arg(long, value_name = "NAME")]
    pub(super) encoding: Option<String>,
    /// The decimal separator, for files that do not show it.
    #[arg(long, value_enum)]
    pub(super) decimal: Option<Decimal>,
    /// The number of lines above the header. Without it, a title is recognized.
    #[arg(long, value_name = "LINES")]
    pub(super) skip: Option<usize>,
    /// The first row contains values, not names.
    #[arg(long)]
    pub(super) no_header: bool,
    /// What to do with rows of another length, and with those that the table refuses.
    #[arg(long, value_enum, default_value_t = BadRows::Stop)]
    pub(super) on_bad_row: BadRows,
    /// Write the rows that are left out to this CSV file, with their lines and the reasons.
    #[arg(long, value_name = "FILE")]
    pub(super) rejects: Option<PathBuf>,
    /// Remove the apostrophe that `dqlite export` puts in front of formulas.
    #[arg(long)]
    pub(super) unescape_formulas: bool,
}

impl TextOptions {
    /// The format of a file that is not an SQLite database.
    pub(super) fn format_of(&self, path: &Path, start: &[u8]) -> Result<FileFormat> {
        if let Some(format) = self.format {
            return Ok(format);
        }
        let extension = path
            .extension()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase();
        let start = String::from_utf8_lossy(start).to_uppercase();
        Ok(match extension.as_str() {
            "csv" | "tsv" | "tab" | "txt" => FileFormat::Csv,
            "jsonl" | "ndjson" | "json" => FileFormat::Jsonl,
            "sql" | "dump" => FileFormat::Sql,
            "db" | "sqlite" | "sqlite3" => FileFormat::Sqlite,
            _ if start.contains("CREATE TABLE") || start.starts_with("PRAGMA") => FileFormat::Sql,
            _ => {
                let text = "the format is not clear; name it with --format";
                return Err(Failure::usage(format!("{}: {text}", path.display())));
            }
        })
    }

    /// The name of the table for the rows of a file.
    fn table_name(&self, path: &Path) -> String {
        let stem = || {
            path.file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };
        self.table.clone().unwrap_or_else(stem)
    }
}

/// A temporary database.
pub(super) struct Scratch {
    directory: PartialDirectory,
}

impl Scratch {
    fn new() -> Result<Self> {
        let directory = PartialDirectory::temporary()?;
        Ok(Self { directory })
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("database")
    }

    /// Creates the database. A crash only costs the temporary file, so nothing is synced. The
    /// journal is a file, because it can become as large as the database.
    fn create(&self) -> Result<Database> {
        let database = Database::create(&self.path())?;
        let fast = "PRAGMA journal_mode = DELETE; PRAGMA synchronous = OFF; \
                    PRAGMA cache_size = -8000; PRAGMA temp_store = FILE";
        database.execute(fast)?;
        Ok(database)
    }

    /// Opens the finished database. The open file stays readable without its name.
    fn open(&self) -> Result<Database> {
        let database = Database::open(&self.path())?;
        database.execute("SELECT count(*) FROM sqlite_schema")?;
        Ok(database)
    }
}

/// Loads a file. A table file also returns what it was loaded as.
pub(super) fn load(
    path: &Path,
    format: FileFormat,
    options: &TextOptions,
    columns_of: impl FnOnce(&str) -> Result<Vec<TargetColumn>>,
    progress: &mut Progress,
) -> Result<(Database, Option<LoadedTable>)> {
    let scratch = Scratch::new()?;
    let database = scratch.create()?;
    let loaded = match format {
        FileFormat::Sql => {
            sql_dump::load(&database, path, progress)?;
            None
        }
        FileFormat::Csv | FileFormat::Jsonl => {
            database.execute("BEGIN")?;
            let rows = if format == FileFormat::Csv {
                csv::load(&database, path, options, progress)?
            } else {
                json_lines::load(&database, path, progress)?
            };
            let name = options.table_name(path);
            let existing = columns_of(&name)?;
            let loaded = table::finish(&database, name, &rows, &existing, options)?;
            database.execute("COMMIT")?;
            Some(loaded)
        }
        FileFormat::Sqlite => {
            return Err(Failure::bad_data(
                "this is not an SQLite database, or it is encrypted",
            ));
        }
    };
    drop(database);
    Ok((scratch.open()?, loaded))
}

pub(super) use table::TargetColumn;
