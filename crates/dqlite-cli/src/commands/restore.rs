//! `dqlite restore`.

use std::path::{Path, PathBuf};

use dqlite_client::Config;
use serde_json::json;

use super::archive::PointOptions;
use super::import::copy_file;
use super::transfer::Common;
use crate::backup::set::BackupSet;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::cli::target::node_address;
use crate::file::partial;
use crate::import::copy::{CopyOptions, Existing, Present};
use crate::import::text::options::TextOptions;
use crate::restore::new_node::NewNode;

const EXAMPLES: &str = "\
Examples:
  dqlite restore app.db localhost:9001 new            fill a new database
  dqlite restore app.db localhost:9001 app --force    replace the content, which is saved first
  dqlite restore backups localhost:9001 --all --force
                                                      the newest result of backup --all
  dqlite restore app.db app --into data/n1 --address localhost:9001
                                                      the first node of a new cluster

`dqlite archive --help` shows a restore to a point in time.";

/// Options of `dqlite restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Restore {
    /// A backup, any SQLite database, or the place of an archive. With --all, a directory.
    file: PathBuf,
    #[command(flatten)]
    common: Common,
    /// Restore all databases of a directory that `dqlite backup --all` has written.
    #[arg(long, conflicts_with_all = ["into", "at", "from", "output", "key_file"])]
    all: bool,
    /// Replace what the database contains. It is saved to a file first.
    #[arg(long)]
    force: bool,
    /// If rows are copied instead of pages, do not verify them by reading them back.
    #[arg(long)]
    no_compare: bool,
    /// Create the data directory of a new cluster's first node, without a running cluster.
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
    #[command(flatten)]
    point: PointOptions,
}

impl Restore {
    pub(crate) fn run(&self) -> anyhow::Result<ExitStatus> {
        self.common.run(|progress| {
            partial::remove_at_signals()?;
            let config = self.common.config()?;
            if self.all {
                return self.restore_all(&config, progress);
            }
            if !self.point.apply_to(&self.file) {
                return self.restore_file(&config, &self.file, progress);
            }
            if self.point.output.is_some() {
                self.common.refuse_target("--output writes a file")?;
            }
            let source = (self.file.as_path(), config.database.as_str());
            self.point
                .restore(source, self.force, progress, |file, progress| {
                    self.restore_file(&config, file, progress)
                })
        })
    }

    fn restore_file(
        &self,
        config: &Config,
        file: &Path,
        progress: &mut Progress,
    ) -> Result<Report> {
        if file.is_dir() {
            let text = format!(
                "{} is a directory: name a file, or add --all",
                file.display()
            );
            return Err(Failure::usage(text));
        }
        if let (Some(directory), Some(address)) = (&self.into, &self.address) {
            self.common.refuse_target("--into creates a cluster")?;
            let node = NewNode {
                directory,
                address,
                database: &config.database,
            };
            return node.restore(file, progress);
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
        copy_file(config, file, &TextOptions::default(), options, progress)
    }

    /// Checks all files and targets, then restores one database after the other.
    fn restore_all(&self, config: &Config, progress: &mut Progress) -> Result<Report> {
        self.common.refuse_database()?;
        let set = BackupSet::find(&self.file)?;
        let files = set.checked_files(progress)?;
        let config_of = |name: &str| config.clone().with_database(name);
        for (name, _) in files.iter().filter(|_| !self.force) {
            let present = Present::read(&config_of(name), None, self.common.patience)?;
            present.refuse_content(name)?;
        }
        let (mut lines, mut reports) = (Vec::new(), Vec::new());
        for (name, file) in &files {
            let restored = self.restore_file(&config_of(name), file, progress);
            let report = restored.map_err(|error| {
                let before = counted(reports.len() as u64, "database");
                let state = format!("This concerns only {name}. Restored before it: {before}");
                error.followed_by(&state)
            })?;
            lines.push(report.text);
            reports.push(report.json);
        }
        let (count, directory) = (counted(files.len() as u64, "database"), set.directory());
        lines.push(format!("{}: {count} restored", directory.display()));
        Ok(Report {
            text: lines.join("\n"),
            json: json!({ "directory": directory, "databases": reports }),
        })
    }
}
