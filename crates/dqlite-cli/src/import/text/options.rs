//! How the user wants text files to be read.

use std::path::PathBuf;

use clap::ValueEnum;
use jiff::tz::TimeZone;

use super::decode;
use crate::cli::failure::{Failure, Result};
use crate::column::numbers::Decimal;
use crate::file::input::Input;

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    /// An SQLite database, also compressed by `dqlite backup`.
    Sqlite,
    /// SQL text, as `.dump` of sqlite3 writes it.
    Sql,
    /// Values with a separator, as spreadsheets save them.
    Csv,
    /// Values separated by tabs.
    Tsv,
    /// The text format of PostgreSQL's COPY.
    Postgresql,
    /// JSON objects: one per line, or in an array.
    #[value(alias = "json")]
    Jsonl,
}

/// What to do with rows that have too few or too many values, a value that does not fit its
/// column, or that the table refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum BadRows {
    /// Import nothing and name them.
    #[default]
    Stop,
    /// Leave them out and count them.
    Skip,
    /// Fill missing values with NULL; stop at all others.
    Pad,
}

/// Overrides what an import would detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Switch {
    On,
    Off,
}

/// How text files are read.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Text files")]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an option of the command line"
)]
pub(crate) struct TextOptions {
    /// The format of the file, if its name and content do not show it.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// The table for the rows of a CSV or JSON file. It is created if it does not exist. Without
    /// this, it has the name of the file.
    #[arg(long, value_name = "TABLE")]
    pub(crate) table: Option<String>,
    /// The field separator. By default it is detected.
    #[arg(long, value_name = "CHARACTER")]
    pub(super) separator: Option<char>,
    /// The encoding of a file without a byte order mark, such as windows-1252; UTF-8 by default.
    #[arg(long, value_name = "NAME")]
    pub(super) encoding: Option<String>,
    /// The decimal separator, for files that do not show it.
    #[arg(long, value_enum)]
    pub(super) decimal: Option<Decimal>,
    /// Whether double quotes enclose values. With off, they are ordinary characters.
    #[arg(long, value_enum)]
    pub(super) quotes: Option<Switch>,
    /// Whether \t, \n, \r and \\ are escapes. By default this is detected in files with tabs.
    #[arg(long, value_enum)]
    pub(super) escapes: Option<Switch>,
    /// Whether rows without any value are imported as NULL.
    #[arg(long, value_enum)]
    pub(super) empty_rows: Option<Switch>,
    /// The number of lines above the header. Without it, a title is recognized.
    #[arg(long, value_name = "LINES")]
    pub(super) skip: Option<usize>,
    /// The first row contains values, not names.
    #[arg(long)]
    pub(super) no_header: bool,
    /// The first row contains values if the table exists and the file names none of its columns.
    #[arg(long)]
    pub(super) detect_header: bool,
    /// What to do with rows of another length, with a value that does not fit its column, or that
    /// the table refuses.
    #[arg(long, value_enum, default_value_t = BadRows::Stop)]
    pub(crate) on_bad_row: BadRows,
    /// Write the rows that are left out to this CSV file, with their lines and the reasons.
    #[arg(long, value_name = "FILE")]
    pub(crate) rejects: Option<PathBuf>,
    /// Remove the apostrophe that `dqlite export` puts in front of formulas. This is the default.
    #[arg(long, conflicts_with = "keep_formulas")]
    unescape_formulas: bool,
    /// Keep an apostrophe in front of =, +, -, @, a tab or CR, in a file of another program.
    #[arg(long)]
    pub(super) keep_formulas: bool,
    /// Store times that have an offset as times of this zone, such as UTC or Europe/Berlin, in the
    /// columns of an existing table.
    #[arg(long, value_name = "ZONE", value_parser = TimeZone::get)]
    pub(super) time_zone: Option<TimeZone>,
}

impl TextOptions {
    /// The format of a file that is not an SQLite database.
    pub(crate) fn format_of(&self, input: &Input) -> Result<FileFormat> {
        if let Some(format) = self.format {
            return Ok(format);
        }
        let extension = input.name.extension().unwrap_or_default();
        let start = decode::start_of(input, self.encoding.as_deref())?;
        let start = start.trim_start().to_uppercase();
        Ok(match extension.to_string_lossy().to_lowercase().as_str() {
            "csv" | "txt" => FileFormat::Csv,
            "tsv" | "tab" => FileFormat::Tsv,
            "jsonl" | "ndjson" | "json" => FileFormat::Jsonl,
            "sql" | "dump" => FileFormat::Sql,
            "db" | "sqlite" | "sqlite3" => FileFormat::Sqlite,
            _ if start.starts_with(['[', '{']) => FileFormat::Jsonl,
            _ if start.contains("CREATE TABLE") || start.starts_with("PRAGMA") => FileFormat::Sql,
            // Whatever it was meant to be, it is refused as empty.
            _ if input.bytes == 0 => FileFormat::Sqlite,
            _ => {
                let text = "the format is not clear; name it with --format";
                return Err(Failure::usage(format!("{input}: {text}")));
            }
        })
    }

    /// The name of the table for the rows of a file.
    pub(crate) fn table_name(&self, input: &Input) -> String {
        let stem = input.name.file_stem().unwrap_or_default().to_string_lossy();
        self.table.clone().unwrap_or_else(|| stem.into_owned())
    }
}
