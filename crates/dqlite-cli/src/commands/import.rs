//! `dqlite import`.

use std::path::PathBuf;

use super::transfer::Common;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::file::input::Input;
use crate::import::copy::{CopyOptions, Existing};
use crate::import::text::options::{BadRows, TextOptions};
use crate::import::text::rejected;
use crate::import::{copy_file, postgresql};

const EXAMPLES: &str = "\
Examples:
  dqlite import old.db localhost:9001 app                       an SQLite database
  dqlite import dump.sql localhost:9001 copy                    SQL text of .dump
  dqlite import people.csv localhost:9001 app --table people    rows of a spreadsheet

After Ctrl-C or a failure, the last message says whether to run the same command again.
A second run keeps the rows that were copied.";

/// Options of `dqlite import`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(after_long_help = [include_str!("help/import.txt"), EXAMPLES].join("\n"))]
pub(crate) struct Import {
    /// An SQLite database, a backup, SQL text of `.dump`, or a file with rows: CSV, TSV or JSON.
    /// `-` reads stdin.
    file: PathBuf,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    text: TextOptions,
    /// Start over if an earlier import of this file, or into this table, was interrupted.
    #[arg(long)]
    restart: bool,
    /// Do not verify the data by reading it back.
    #[arg(long)]
    no_compare: bool,
}

impl Import {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        self.common.run(|config, progress| {
            let options = CopyOptions {
                existing: Existing::Keep,
                restart: self.restart,
                compares: !self.no_compare,
                patience: self.common.patience,
            };
            if let Some(path) = &self.text.rejects {
                if self.text.on_bad_row != BadRows::Skip {
                    return Err(Failure::usage("--rejects needs --on-bad-row skip"));
                }
                rejected::check(path)?;
            }
            postgresql::refuse_directory(&self.file)?;
            let input = Input::open(&self.file, progress)?;
            copy_file(config, &input, &self.text, options, &|_| Ok(()), progress)
        })
    }
}
