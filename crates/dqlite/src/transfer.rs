//! Data in and out: imports, backups, restores and exports as calls.
//!
//! ```no_run
//! use dqlite::transfer::Transfer;
//!
//! # fn main() -> Result<(), dqlite::transfer::TransferError> {
//! let report = Transfer::import("old.db", "h1:9001,h2:9001/app")
//!     .on_progress(|progress| println!("{} of {} rows", progress.done, progress.total))
//!     .run()?;
//! println!("{} rows", report.rows);
//! Transfer::backup("h1:9001,h2:9001/app", "backup.db").run()?;
//! # Ok(())
//! # }
//! ```
//!
//! Each call runs the executable `dqlite`, which has the same commands with the same behaviour. So
//! this process loads no SQLite, and a transfer of any size needs little memory here. `run` blocks;
//! with tokio, call it in `spawn_blocking`.

use std::ffi::OsString;
use std::fmt;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dqlite_client::Config;
use dqlite_client::internal::secrets::redacted;
use serde::Deserialize;

use crate::executable::{self, REMOVED, install_command};

/// An import, restore, backup or export that has not started.
#[must_use = "call `run` to start it"]
pub struct Transfer {
    /// The words before the target.
    command: Vec<OsString>,
    target: String,
    options: Vec<OsString>,
    executable: Option<PathBuf>,
    progress: Option<ProgressFn>,
}

type ProgressFn = Box<dyn FnMut(&Progress) + Send>;

/// How far a transfer is.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// What is being done, such as `copying` or `comparing`.
    pub phase: String,
    /// The current table, or an empty text.
    pub item: String,
    /// `rows` or `bytes`.
    pub unit: String,
    /// What is done, in this unit.
    pub done: u64,
    /// The total; 0 if it is not known.
    pub total: u64,
}

/// The result of a transfer. Numbers that a command does not report are 0.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// The rows that were copied.
    pub rows: u64,
    /// The rows that were left out, because they were bad.
    pub skipped: u64,
    /// The tables that were copied.
    pub tables: u64,
    /// The size of the database in a backup.
    pub bytes: u64,
    /// The SHA-256 of a backup.
    pub sha256: Option<String>,
    /// The node that a backup comes from.
    pub source: Option<String>,
    /// True if an import continued an interrupted one.
    pub continued: bool,
    /// The duration.
    pub seconds: f64,
}

/// The error of a transfer.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct TransferError {
    /// What went wrong.
    pub kind: TransferErrorKind,
    /// What was tried, why it failed, and what to do.
    pub message: String,
}

/// Kinds of errors of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferErrorKind {
    /// The executable cannot be run.
    Launch,
    /// The cluster or this machine refused something.
    Failed,
    /// The file or the copy is damaged.
    Damaged,
    /// No server was reached.
    Unreachable,
    /// Existing data would be lost; see [`Transfer::force`].
    Exists,
    /// An argument is wrong.
    Usage,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line {
    Progress(Progress),
    Error { message: String },
    Note {},
}

impl Transfer {
    /// Copies a file into a database of a cluster: SQLite, SQL text, CSV or JSON lines. An
    /// interrupted import of the same file continues.
    pub fn import(file: impl AsRef<Path>, target: &str) -> Self {
        Self::new(&["import".as_ref(), file.as_ref()], target)
    }

    /// Fills an empty database with a backup.
    pub fn restore(file: impl AsRef<Path>, target: &str) -> Self {
        Self::new(&["restore".as_ref(), file.as_ref()], target)
    }

    /// Copies a database to a file.
    pub fn backup(target: &str, file: impl AsRef<Path>) -> Self {
        Self::new(&["backup".as_ref()], target).option("--output", file.as_ref())
    }

    /// Writes a table to a CSV file or to JSON lines; the name of the file decides.
    pub fn export(target: &str, table: &str, file: impl AsRef<Path>) -> Self {
        Self::new(&["export".as_ref()], target)
            .option("--output", file.as_ref())
            .option("--table", table)
    }

    fn new(command: &[&Path], target: &str) -> Self {
        Self {
            command: command.iter().map(|word| word.as_os_str().into()).collect(),
            target: target.to_owned(),
            options: Vec::new(),
            executable: None,
            progress: None,
        }
    }

    /// Adds an option of the command, such as `--on-bad-row` with `skip`. `dqlite import --help`
    /// lists them.
    pub fn option(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.options.extend([name.into(), value.into()]);
        self
    }

    /// Replaces existing files or data.
    pub fn force(mut self) -> Self {
        self.options.push("--force".into());
        self
    }

    /// Calls a function several times a second.
    pub fn on_progress(mut self, progress: impl FnMut(&Progress) + Send + 'static) -> Self {
        self.progress = Some(Box::new(progress));
        self
    }

    /// Sets the executable. Without it, the search is that of
    /// [`NodeBuilder::executable`](crate::NodeBuilder::executable).
    pub fn executable(mut self, path: impl Into<PathBuf>) -> Self {
        self.executable = Some(path.into());
        self
    }

    /// Runs the transfer and waits for its end.
    pub fn run(mut self) -> Result<Report, TransferError> {
        let launch = |message: String| TransferError {
            kind: TransferErrorKind::Launch,
            message,
        };
        let executable = executable::find(self.executable.as_deref())
            .map_err(|_| launch(format!("no executable dqlite found; {}", install_command())))?;
        let unusable = |error| launch(format!("{}: {error}", executable.display()));
        let mut child = self.process(&executable)?.spawn().map_err(unusable)?;
        let mut message = String::new();
        for line in child
            .stderr
            .take()
            .into_iter()
            .flat_map(|pipe| BufReader::new(pipe).lines())
        {
            let line = line.map_err(unusable)?;
            match (serde_json::from_str(&line), &mut self.progress) {
                (Ok(Line::Progress(progress)), Some(report)) => report(&progress),
                (Ok(Line::Error { message: text }), _) => message = text,
                (Ok(Line::Progress(_) | Line::Note {}), _) => {}
                // Errors of the command line are plain text.
                (Err(_), _) => message.extend([line.as_str(), "\n"]),
            }
        }
        let mut output = String::new();
        if let Some(mut pipe) = child.stdout.take() {
            pipe.read_to_string(&mut output).map_err(unusable)?;
        }
        let status = child.wait().map_err(unusable)?;
        if status.success() {
            return serde_json::from_str(&output).map_err(|error| launch(error.to_string()));
        }
        let kind = match status.code() {
            Some(2) => TransferErrorKind::Damaged,
            Some(3) => TransferErrorKind::Unreachable,
            Some(5) => TransferErrorKind::Exists,
            Some(64) => TransferErrorKind::Usage,
            _ => TransferErrorKind::Failed,
        };
        if message.is_empty() {
            message = format!("{} ended with {status}", executable.display());
        }
        let message = message.trim_end().to_owned();
        Err(TransferError { kind, message })
    }

    fn process(&self, executable: &Path) -> Result<Command, TransferError> {
        let (target, secret) =
            Config::split_secret(&self.target).map_err(|error| TransferError {
                kind: TransferErrorKind::Usage,
                message: error.to_string(),
            })?;
        let mut process = Command::new(executable);
        process
            .args(&self.command)
            .arg(target)
            .args(&self.options)
            .args(["--json", "--progress", "json"])
            .envs(secret.map(|secret| ("DQLITE_SECRET", secret)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        for name in REMOVED {
            process.env_remove(name);
        }
        Ok(process)
    }
}

impl fmt::Debug for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfer")
            .field("command", &self.command)
            .field("target", &redacted(&self.target))
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_passed_in_the_environment() {
        const SECRET: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";
        let transfer = Transfer::backup(&format!("h:1/app?secret={SECRET}&timeout=5"), "app.db");
        let process = transfer.process(Path::new("dqlite")).unwrap();
        assert_eq!(process.get_args().nth(1).unwrap(), "h:1/app?timeout=5");
        let variable = process.get_envs().find(|it| it.0 == "DQLITE_SECRET");
        assert_eq!(variable.unwrap().1.unwrap(), SECRET);
        assert!(!format!("{transfer:?}").contains(SECRET));
    }
}
