//! `dqlite backup`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use dqlite_client::{Address, Config};

use super::transfer::Common;
use crate::backup::retention::Retention;
use crate::backup::salvage::{self, Outcome};
use crate::backup::schedule::Schedule;
use crate::backup::{BackupOptions, From};
use crate::cli::duration_flags;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::progress::Progress;
use crate::cli::report::Report;

const EXAMPLES: &str = "\
Examples:
  dqlite backup localhost:9001 app -o app.db                   an ordinary SQLite file
  dqlite backup localhost:9001 app -o latest.db --from leader  not from a follower
  dqlite backup localhost:9001 app -o backups --compress --keep daily=7
  dqlite backup localhost:9001 --all -o backups                every database

With --every 1h, the last two forms repeat the backup until the command is stopped.";

/// Options of `dqlite backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(after_long_help = [include_str!("help/backup.txt"), EXAMPLES].join("\n"))]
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
    /// If pages are lost, write zeros in their place, name them, and exit with status 2. `.recover`
    /// of sqlite3 then saves the other rows. The output is a new file.
    #[arg(long, conflicts_with_all = ["all", "every", "keep", "force", "compress", "fresh"])]
    salvage: bool,
}

impl BackupCommand {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        self.common.run(|config, progress| {
            if self.all {
                self.common.refuse_database()?;
            }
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
                has_revoked: true,
                is_exact: false,
                keeps_corrupt: true,
                patience: self.common.patience,
            };
            if self.salvage {
                return self.salvage(config, &options, progress);
            }

            let schedule = Schedule {
                output: &self.output,
                all: self.all,
                every: self.every,
                keep: self.keep.as_ref(),
                options,
            };
            schedule.run(config, progress, |report| self.common.print(report))
        })
    }

    fn salvage(
        &self,
        config: &Config,
        options: &BackupOptions,
        progress: &mut Progress,
    ) -> Result<Report> {
        let begun = Instant::now();
        match salvage::run(config, &self.output, options, progress)? {
            Outcome::Whole(backup) => Ok(backup.report(begun.elapsed())),
            Outcome::Partial(report, failure) => {
                // The command fails, but the user must also learn what it has saved.
                progress.clear();
                self.common.print(&report)?;
                Err(failure)
            }
        }
    }
}

/// Parses the time between backups. Two backups in one second would have the same name.
fn interval(text: &str) -> Result<Duration, String> {
    let time = duration_flags::positive(text, &["s"])?;
    if time < Duration::from_secs(1) {
        return Err("backups are at least 1s apart".to_owned());
    }
    Ok(time)
}
