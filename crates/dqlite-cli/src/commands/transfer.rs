//! The arguments and the output that `dqlite import`, `restore`, `backup` and `export` share.

use std::io::{self, Write as _};
use std::time::Duration;

use dqlite_client::Config;
use dqlite_client::internal::secrets::redacted;

use crate::cli::duration_flags::duration;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, ProgressMode};
use crate::cli::report::Report;
use crate::cli::target::{ClusterArgs, Words};
use crate::cli::terminal_text::escaped;
use crate::file::partial;

/// The cluster, and how the command reports.
#[derive(Debug, clap::Args)]
pub(super) struct Common {
    /// The cluster and the database, such as h1:9001,h2:9001/app. Without them, the environment
    /// decides.
    #[arg(value_name = "TARGET] [DATABASE")]
    pub(super) words: Vec<String>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// How long to retry when nodes fail, such as 30s or 5m.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    pub(super) patience: Duration,
    /// How progress is shown on stderr.
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    pub(super) progress: ProgressMode,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

impl Common {
    pub(super) fn config(&self) -> Result<Config> {
        self.cluster.config(Words::read(&self.words)?)
    }

    /// Refuses the servers of a command that needs none. A database may be named.
    pub(super) fn refuse_target(&self, reason: &str) -> Result<()> {
        let target = Words::read(&self.words)?.target;
        let target = target.or(self.cluster.servers.first().map(String::as_str));
        match target.map(redacted) {
            Some(target) => Err(Failure::usage(format!("{reason}: leave out {target}"))),
            None => Ok(()),
        }
    }

    /// Refuses the name of a database for a command that concerns all.
    pub(super) fn refuse_database(&self) -> Result<()> {
        let database = self.config()?.database;
        if Words::read(&self.words)?.names(&database) {
            let text = format!("--all means every database: leave out {database}");
            return Err(Failure::usage(text));
        }
        Ok(())
    }

    /// Runs a command and reports its result or its error.
    pub(super) fn run(
        &self,
        command: impl FnOnce(&Config, &mut Progress) -> Result<Report>,
    ) -> Result<ExitStatus> {
        partial::remove_at_signals()?;
        let (config, mut progress) = (self.config(), Progress::new(self.progress));
        let report = match config.and_then(|config| command(&config, &mut progress)) {
            Ok(report) => report,
            Err(failure) => return progress.fail(failure),
        };
        progress.clear();
        self.print(&report)?;
        Ok(ExitStatus::Success)
    }

    pub(super) fn print(&self, report: &Report) -> io::Result<()> {
        let text = if self.json {
            report.json.to_string()
        } else {
            escaped(&report.text).into_owned()
        };
        let mut out = io::stdout().lock();
        writeln!(out, "{text}")?;
        out.flush()
    }
}
