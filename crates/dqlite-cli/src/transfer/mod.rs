//! Data in and out: `dqlite import`, `restore`, `backup` and `export`.

pub(crate) mod archive;
mod backup;
mod backup_set;
mod batch;
mod compare;
mod copy;
mod database;
mod digest;
pub(crate) mod dump;
mod export;
mod failure;
mod fresh;
mod full_text;
mod incoming;
mod input;
mod integrity;
mod last_backup;
#[cfg_attr(not(target_os = "linux"), path = "no_new_node.rs")]
mod new_node;
mod outgoing;
mod pages;
mod partial;
mod progress;
pub(crate) mod reader;
mod restore;
mod retention;
mod retry;
mod row_writer;
mod schema;
mod source;
mod text;

use std::io::{self, Write as _};
use std::time::Duration;

use dqlite_client::Config;
use dqlite_client::secrets::redacted;
use serde_json::Value;

use self::failure::{Failure, Result};
use self::progress::{Progress, ProgressMode};
use crate::cli::exit_status::ExitStatus;
use crate::cli::target::{ClusterArgs, Words, duration};
use crate::cli::terminal_text::escaped;

pub(crate) use incoming::Import;
pub(crate) use outgoing::{BackupCommand, ExportCommand};
pub(crate) use progress::size;
pub(crate) use restore::Restore;

/// The cluster, and how the command reports.
#[derive(Debug, clap::Args)]
struct Common {
    /// The cluster and the database, such as h1:9001,h2:9001/app. Without them, the environment
    /// decides.
    #[arg(value_name = "TARGET] [DATABASE")]
    words: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long to retry when nodes fail, such as 30s or 5m.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    patience: Duration,
    /// How progress is shown on stderr.
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    progress: ProgressMode,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl Common {
    fn config(&self) -> Result<Config> {
        Ok(self.cluster.config(Words::read(&self.words)?)?)
    }

    /// Refuses the servers of a command that needs none. A database may be named.
    fn refuse_target(&self, reason: &str) -> Result<()> {
        let target = Words::read(&self.words)?.target;
        let target = target.or(self.cluster.servers.first().map(String::as_str));
        match target.map(redacted) {
            Some(target) => Err(Failure::usage(format!("{reason}: leave out {target}"))),
            None => Ok(()),
        }
    }

    /// Refuses the name of a database for a command that concerns all.
    fn refuse_database(&self) -> Result<()> {
        let database = self.config()?.database;
        if Words::read(&self.words)?.names(&database) {
            let text = format!("--all means every database: leave out {database}");
            return Err(Failure::usage(text));
        }
        Ok(())
    }

    /// Runs a command and reports its result or its error.
    fn run(
        &self,
        command: impl FnOnce(&mut Progress) -> Result<Report>,
    ) -> anyhow::Result<ExitStatus> {
        let mut progress = Progress::new(self.progress);
        let report = match command(&mut progress) {
            Ok(report) => report,
            Err(failure) => return progress.fail(&failure),
        };
        progress.clear();
        self.print(&report)?;
        Ok(ExitStatus::Success)
    }

    fn print(&self, report: &Report) -> io::Result<()> {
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

/// The result of a command, for people and for programs.
struct Report {
    text: String,
    json: Value,
}
