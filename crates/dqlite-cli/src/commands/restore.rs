//! `dqlite restore`.

use std::path::PathBuf;

use dqlite_client::Config;

use super::archive::PointOptions;
use super::transfer::Common;
use crate::backup::revoked::Revoked;
use crate::backup::set::BackupSet;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::cli::report::Report;
use crate::cli::target::node_address;
use crate::file::input::Input;
use crate::file::partial::CleanOnce;
use crate::file::space;
use crate::import::copy::{CopyOptions, Existing};
use crate::restore;
use crate::restore::all::{self, Outcome};
use crate::restore::collection::{Collection, open_point};
use crate::restore::new_node::NewNode;
use crate::restore::point::Point;
use crate::restore::revocations::Revocations;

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
#[command(after_long_help = [include_str!("help/restore.txt"), EXAMPLES].join("\n"))]
pub(crate) struct Restore {
    /// A backup, any SQLite database, or the place of an archive. With --all, no single file.
    file: PathBuf,
    #[command(flatten)]
    common: Common,
    /// Restore all databases of a directory that `dqlite backup --all` has written, or of one point
    /// of an archive. Those that fail are listed at the end.
    #[arg(long, conflicts_with_all = ["from", "output"])]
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
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        self.common.run(|config, progress| {
            if self.into.is_some() {
                self.common.refuse_target("--into creates a cluster")?;
            }
            if self.all {
                self.common.refuse_database()?;
            }
            if self.all {
                return self.restore_all(config, progress);
            }
            if self.point.apply_to(&self.file) {
                return self.restore_point(config, progress);
            }
            if self.file.is_dir() {
                let path = self.file.display();
                let text = format!("{path} is a directory: name a file, or add --all");
                return Err(Failure::usage(text));
            }
            let input = Input::open(&self.file, progress)?;
            let mut revoked = Revoked::default();
            revoked.add_those_of(&input.path)?;
            let revocations = revocations_of_backup(revoked, progress);
            self.restore_file(config, self.new_node()?, &input, &revocations, progress)
        })
    }

    fn restore_all(&self, config: &Config, progress: &mut Progress) -> Result<Report> {
        let _clean_once = CleanOnce::begin();
        let (collection, revocations) = self.collection(progress).map_err(|failure| {
            failure.followed_by(match self.into {
                Some(_) => "No node was created",
                None => "Nothing was changed",
            })
        })?;
        let Outcome { report, failure } = match self.new_node()? {
            Some(node) => node.restore_all(&collection, &revocations.names, progress)?,
            None => all::into_cluster(config, &collection, self.options(), &revocations, progress)?,
        };
        let Some(failure) = failure else {
            return Ok(report);
        };

        // The command fails, but the user must also learn what it has restored.
        progress.clear();
        self.common.print(&report)?;
        Err(failure)
    }

    fn collection(&self, progress: &mut Progress) -> Result<(Collection, Revocations)> {
        if !self.point.apply_to(&self.file) {
            let set = BackupSet::find(&self.file, progress)?;
            let revocations = revocations_of_backup(set.revoked()?, progress);
            return Ok((Collection::Set(set), revocations));
        }

        let archive = self.point.open(&self.file)?;
        let point = open_point(&archive, self.point.target())?;
        let revocations = revocations_of(point.revoked(), progress);
        Ok((Collection::Point(point), revocations))
    }

    fn restore_point(&self, config: &Config, progress: &mut Progress) -> Result<Report> {
        if self.point.output.is_some() {
            self.common.refuse_target("--output writes a file")?;
        }
        let archive = self.point.open(&self.file)?;
        let point = Point {
            archive: &archive,
            database: self.point.from.as_deref().unwrap_or(&config.database),
            target: self.point.target(),
        };
        if let Some(output) = &self.point.output {
            let names = revocations_of(archive.revoked()?, progress).names;
            let revoked = Revoked {
                names: names.into_iter().collect(),
                lacks_names: false,
            };
            return point.write(output, self.force, &revoked, progress);
        }

        let node = self.new_node()?;
        let (input, time) = match &node {
            Some(node) => point.rebuild(&node.place(), progress)?,
            None => point.rebuild(&space::temporary, progress)?,
        };
        let revocations = revocations_of(archive.revoked()?, progress);
        let mut report = self.restore_file(config, node, &input, &revocations, progress)?;
        report.json["file"] = archive.to_string().into();
        report.json["time"] = time.to_string().into();
        Ok(report)
    }

    fn restore_file(
        &self,
        config: &Config,
        node: Option<NewNode<'_>>,
        input: &Input,
        revocations: &Revocations,
        progress: &mut Progress,
    ) -> Result<Report> {
        match node {
            Some(node) => node.restore(&config.database, input, &revocations.names, progress),
            None => restore::database(config, input, self.options(), revocations, progress),
        }
    }

    /// Opens the directory of `--into`, if there is one.
    fn new_node(&self) -> Result<Option<NewNode<'_>>> {
        match (&self.into, &self.address) {
            (Some(directory), Some(address)) => NewNode::open(directory, address).map(Some),
            _ => Ok(None),
        }
    }

    const fn options(&self) -> CopyOptions {
        CopyOptions {
            existing: if self.force {
                Existing::Replace
            } else {
                Existing::Refuse
            },
            restart: false,
            compares: !self.no_compare,
            patience: self.common.patience,
        }
    }
}

/// The revocations of a backup, with a warning if it has not got them.
fn revocations_of_backup(revoked: Revoked, progress: &mut Progress) -> Revocations {
    if revoked.lacks_names {
        progress.note(
            "warning: the credential of this backup could not read the revoked names; in a new \
             cluster, repeat each `dqlite secret revoke`",
        );
    }
    Revocations::new(revoked.names.into_iter().collect())
}

/// The revocations of an archive, with a warning if the newest ones may be lost.
fn revocations_of(
    (names, may_lack_names): (Vec<String>, bool),
    progress: &mut Progress,
) -> Revocations {
    if may_lack_names {
        progress.note(
            "warning: the newest part of the archive is damaged, and may have revoked a \
             credential; repeat each recent `dqlite secret revoke`",
        );
    }
    Revocations::new(names)
}
