//! `dqlite archive`: continuous backup, and what reads it.

mod inspect;
mod point;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use dqlite_archive::Archive;
use dqlite_client::blocking::Admin;

use self::inspect::Inspect;
use crate::backup::archiver;
use crate::cli::duration_flags::long_duration;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::target::ClusterArgs;

pub(crate) use self::point::PointOptions;

const EXAMPLES: &str = "\
Examples:
  dqlite archive localhost:9001 -o archive                 all databases, until it is stopped
  dqlite archive localhost:9001 -o s3://bucket/prod --keep 30d --key-file archive.key
  dqlite archive list archive                              what can be restored
  dqlite restore archive localhost:9001 old --from app --at 10m

S3 takes AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.";

/// Write every commit to a folder or to S3, so that `dqlite restore --at` can go back in time.
#[derive(Debug, clap::Args)]
#[command(
    after_help = EXAMPLES,
    after_long_help = [include_str!("../help/archive.txt"), EXAMPLES].join("\n"),
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
pub(crate) struct ArchiveCommand {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    write: Write,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Show the databases and the times that can be restored, and the gaps.
    ///
    /// The exit status is 2 for a missing or corrupt file, but only `verify` finds a corrupt file
    /// in `pages`. Neither command can notice that the oldest or newest files are missing.
    List(Inspect),
    /// Read and check every file, and restore and check the newest state of each database.
    Verify(Inspect),
    /// Pack files, and delete what has expired. A running archiver does this by itself.
    Compact(Compact),
    /// Tell a cluster that it no longer has an archive. No file is deleted.
    ///
    /// First remove the option `archive` from all nodes.
    Forget(Cluster),
    /// Let a cluster that has got a new address continue its archive.
    ///
    /// Run this after a move, and never for a copy: the original can then no longer write there.
    Claim(Cluster),
}

#[derive(Debug, clap::Args)]
struct Write {
    /// The cluster, such as h1:9001,h2:9001. Without it, the environment decides.
    #[arg(value_name = "CLUSTER")]
    target: Option<String>,
    /// A folder, or `s3://BUCKET/PREFIX`.
    #[arg(short, long, value_name = "PLACE", required = true)]
    output: Option<String>,
    /// How far back a restore must be able to go, such as 36h or 30d. Without it 7d, or a longer
    /// time that the archive has stored.
    #[arg(long, value_name = "TIME", value_parser = long_duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    key: Key,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
struct Compact {
    /// A folder, or `s3://BUCKET/PREFIX`.
    place: String,
    /// How far back a restore must be able to go, such as 36h or 30d.
    #[arg(long, value_name = "TIME", value_parser = long_duration)]
    keep: Duration,
    #[command(flatten)]
    key: Key,
}

#[derive(Debug, clap::Args)]
struct Cluster {
    /// The cluster, such as h1:9001,h2:9001. Without it, the environment decides.
    #[arg(value_name = "CLUSTER")]
    target: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
struct Key {
    /// The key of an encrypted archive, from `dqlite secret new FILE`.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl ArchiveCommand {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let done = match &self.action {
            None => self.write.run(),
            Some(Action::List(inspect)) => inspect.list(),
            Some(Action::Verify(inspect)) => inspect.verify(),
            Some(Action::Compact(compact)) => compact.run(),
            Some(Action::Forget(cluster)) => cluster.forget(),
            Some(Action::Claim(cluster)) => cluster.claim(),
        };
        done.map(|()| ExitStatus::Success)
    }
}

impl Write {
    fn run(&self) -> Result<()> {
        let config = self.cluster.config_of(self.target.as_deref())?;
        let archive = self.key.open(self.output.as_deref().unwrap_or_default())?;
        archiver::run(config, archive, self.keep)
    }
}

impl Compact {
    fn run(&self) -> Result<()> {
        Ok(self.key.open(&self.place)?.compact(self.keep)?)
    }
}

impl Cluster {
    fn forget(&self) -> Result<()> {
        let config = self.cluster.config_of(self.target.as_deref())?;
        Admin::new(&config).forget_archive()?;
        Ok(writeln!(
            io::stdout(),
            "the cluster no longer expects an archive"
        )?)
    }

    fn claim(&self) -> Result<()> {
        let config = self.cluster.config_of(self.target.as_deref())?;
        Admin::new(&config).claim_archive()?;
        Ok(writeln!(
            io::stdout(),
            "the cluster may continue its archive"
        )?)
    }
}

impl Key {
    fn open(&self, place: &str) -> Result<Archive> {
        Ok(Archive::open(place, self.key_file.as_deref())?)
    }
}
