//! Errors of the transfer commands, with their exit status.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::path::Path;

use dqlite_archive::Error as ArchiveError;
use dqlite_client::{Error, ErrorKind, FailureKind};
use rusqlite::ErrorCode;

use crate::cli::exit_status::{ExitStatus, describe};

/// Why a command ended, for people and for the exit status.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: ExitStatus,
    pub(crate) message: String,
    /// The error of a server; it decides whether to continue.
    pub(crate) error: Option<Error>,
}

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

impl Failure {
    fn new(status: ExitStatus, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        Self {
            status,
            message,
            error: None,
        }
    }

    pub(crate) fn refused(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Failed, message)
    }

    pub(crate) fn bad_data(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Damaged, message)
    }

    pub(crate) fn unsafe_without_force(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Unsafe, message)
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Usage, message)
    }

    /// A file cannot be written.
    pub(crate) fn unwritten(path: &Path, error: &io::Error) -> Self {
        let reason = reason(error);
        Self::refused(format!("cannot write {}: {reason}", path.display()))
    }

    /// The error of a copy to `path`. The message names the file if writing it has failed.
    pub(crate) fn of_copy(path: &Path, error: Error) -> Self {
        let source = error.source().and_then(|source| source.downcast_ref());
        match source {
            Some(source) if error.kind() == ErrorKind::Usage => Self::unwritten(path, source),
            _ => error.into(),
        }
    }

    /// Puts a text in front of the message.
    pub(crate) fn during(mut self, what: impl fmt::Display) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// Says that a database is corrupt if that is the cause. SQLite's own text may only name what
    /// it was doing, such as "vtable constructor failed".
    pub(crate) fn of_check(self) -> Self {
        match self.status {
            ExitStatus::Damaged => self.during("the database is corrupt"),
            _ => self,
        }
    }

    /// Adds a line to the message.
    pub(crate) fn followed_by(mut self, line: &str) -> Self {
        self.message = format!("{}\n{line}", self.message);
        self
    }

    /// Says that a write may have taken effect, and why that could not be found out.
    pub(crate) fn with_unknown_outcome(self, doubt: &Self) -> Self {
        let (cause, doubt) = (self.message, &doubt.message);
        let text = format!("{cause}\nThe outcome is unknown: {doubt}. Check before you retry");
        Self::new(ExitStatus::OutcomeUnknown, text)
    }

    /// Returns true if the same step may succeed later or with another leader. Steps record their
    /// progress in their own transaction, so this does not depend on whether they took effect.
    pub(crate) fn is_transient(&self) -> bool {
        let Some(error) = &self.error else {
            return false;
        };
        match error.kind() {
            ErrorKind::Connect
            | ErrorKind::NoLeader
            | ErrorKind::Lost
            | ErrorKind::Timeout
            | ErrorKind::CommitUnknown => true,
            ErrorKind::Rejected => matches!(
                error.failure_kind(),
                Some(
                    FailureKind::NotLeader
                        | FailureKind::LeadershipLost
                        | FailureKind::Raft
                        | FailureKind::Busy
                        | FailureKind::BusySnapshot
                        | FailureKind::InProgress
                        | FailureKind::Interrupted
                        | FailureKind::NoStatement
                        | FailureKind::Storage
                )
            ),
            _ => false,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::Config => ExitStatus::Usage,
            ErrorKind::Connect | ErrorKind::NoLeader => ExitStatus::Unreachable,
            _ => ExitStatus::Failed,
        };
        let message = error.to_string();
        let error = Some(error);
        Self {
            status,
            message,
            error,
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let status = match error.downcast_ref() {
            Some(error) if is_corruption(error) => ExitStatus::Damaged,
            _ => ExitStatus::of(&error),
        };
        Self::new(status, describe(&error))
    }
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        let text = message(&error);
        match error.sqlite_error_code() {
            _ if is_corruption(&error) => Self::bad_data(text),
            Some(ErrorCode::DiskFull) => {
                Self::refused("no space left for temporary files; TMPDIR names another directory")
            }
            _ => Self::refused(text),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::bad_data(error),
            _ => Self::refused(reason(&error)),
        }
    }
}

fn is_corruption(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error_code();
    matches!(
        code,
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "no space is left".to_owned(),
        io::ErrorKind::FileTooLarge => "the size limit of files is reached (ulimit -f)".to_owned(),
        _ => error.to_string(),
    }
}

/// What SQLite says, without the script that rusqlite would quote.
pub(crate) fn message(error: &rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg.clone(),
        other => other.to_string(),
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        let status = match error {
            ArchiveError::Settings(_) => ExitStatus::Usage,
            ArchiveError::Cluster(_) => ExitStatus::Unreachable,
            ArchiveError::Damaged(_) => ExitStatus::Damaged,
            _ => ExitStatus::Failed,
        };
        Self::new(status, error)
    }
}
