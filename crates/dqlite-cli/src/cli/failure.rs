//! The one error type of all commands: a message and an exit status.
//!
//! A command makes its own errors with the constructor of their status, such as
//! [`Failure::usage`]. The operator `?` converts the error of any library, and [`ExitStatus::of`]
//! chooses its status. [`Context::context`] adds what was tried, and keeps the status.

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use dqlite_client::{Error as ClientError, ErrorKind, FailureKind};
use rusqlite::ErrorCode;

use super::exit_status::ExitStatus;
use super::terminal_text::escaped;

/// Why a command ended, for people and for the exit status.
///
/// This type does not implement [`StdError`]. Otherwise the conversion from every such error would
/// conflict with the conversion of a type to itself.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: ExitStatus,
    /// What was tried and why it failed, with all causes.
    pub(crate) message: String,
    /// The cause, if it is an error of the client. Callers ask it whether to try again.
    pub(crate) client_error: Option<ClientError>,
}

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// Adds what was tried to the error of a result.
pub(crate) trait Context<T> {
    /// Puts `what` in front of the message. With `format_args!`, a success formats nothing.
    fn context(self, what: impl fmt::Display) -> Result<T>;
}

impl<T, E: Into<Failure>> Context<T> for Result<T, E> {
    fn context(self, what: impl fmt::Display) -> Result<T> {
        self.map_err(|error| error.into().context(what))
    }
}

/// Prints the error of a command to stderr, and returns the exit code of the process.
pub(crate) fn finish(result: Result<ExitStatus>) -> ExitCode {
    let failure = match result {
        Ok(status) => return status.into(),
        Err(failure) => failure,
    };

    // A reader such as `head` closes the pipe on purpose.
    if failure.status != ExitStatus::ClosedPipe {
        eprintln!("dqlite: {}", escaped(&failure.message));
    }
    failure.status.into()
}

impl Failure {
    pub(crate) fn new(status: ExitStatus, message: impl fmt::Display) -> Self {
        Self {
            status,
            message: message.to_string(),
            client_error: None,
        }
    }

    /// A statement, a request or a check failed.
    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Failed, message)
    }

    /// A file or a directory is corrupt, or a text file has bad rows.
    pub(crate) fn damaged(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Damaged, message)
    }

    /// The command could lose data, and the user has not allowed that.
    pub(crate) fn unsafe_without_force(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Unsafe, message)
    }

    /// The command line or a dot command is wrong.
    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(ExitStatus::Usage, message)
    }

    /// A file cannot be written.
    pub(crate) fn unwritten(path: &Path, error: &io::Error) -> Self {
        let reason = io_reason(error);
        Self::failed(format!("cannot write {}: {reason}", path.display()))
    }

    /// The error of a copy to `path`. The message names the file if writing it has failed.
    pub(crate) fn of_copy(path: &Path, error: ClientError) -> Self {
        let source = error.source().and_then(|source| source.downcast_ref());
        match source {
            Some(source) if error.kind() == ErrorKind::Usage => Self::unwritten(path, source),
            _ => Self::from(error).without_effect(),
        }
    }

    /// Puts a text in front of the message.
    pub(crate) fn context(mut self, what: impl fmt::Display) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// Says that a database is corrupt if that is the cause. SQLite's own text may only name what
    /// it was doing, such as "vtable constructor failed".
    pub(crate) fn of_check(self) -> Self {
        match self.status {
            ExitStatus::Damaged => self.context("the database is corrupt"),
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
        let text = format!("{self}\nThe outcome is unknown: {doubt}. Check before you retry");
        Self::new(ExitStatus::OutcomeUnknown, text)
    }

    /// Turns an unknown outcome into a plain failure, for a caller that knows that the data is
    /// unchanged. For example, a backup whose reply is lost leaves the user nothing to check.
    pub(crate) fn without_effect(mut self) -> Self {
        if self.status == ExitStatus::OutcomeUnknown {
            self.status = ExitStatus::Failed;
        }
        self
    }

    /// Returns true if the same step may succeed later or with another leader. Steps record their
    /// progress in their own transaction, so this does not depend on whether they took effect.
    pub(crate) fn is_transient(&self) -> bool {
        let Some(error) = &self.client_error else {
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

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl<E: StdError + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        let mut failure = Self::new(ExitStatus::of(&error), describe(&error));

        let error: Box<dyn StdError> = Box::new(error);
        if let Ok(client_error) = error.downcast() {
            failure.client_error = Some(*client_error);
        }
        failure
    }
}

/// The error and its causes in one text.
fn describe(error: &(dyn StdError + 'static)) -> String {
    // The texts of these three contain their causes already.
    if error.is::<ClientError>() {
        return error.to_string();
    }
    if let Some(error) = error.downcast_ref() {
        return sqlite_reason(error);
    }
    if let Some(error) = error.downcast_ref() {
        return io_reason(error);
    }

    match error.source() {
        Some(cause) => format!("{error}: {}", describe(cause)),
        None => error.to_string(),
    }
}

fn io_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "no space is left".to_owned(),
        // An input beyond its limit has this kind too, and its own text.
        io::ErrorKind::FileTooLarge if error.get_ref().is_none() => {
            "the size limit of files is reached (ulimit -f)".to_owned()
        }
        _ => error.to_string(),
    }
}

fn sqlite_reason(error: &rusqlite::Error) -> String {
    // Commands let SQLite write only temporary databases.
    if error.sqlite_error_code() == Some(ErrorCode::DiskFull) {
        return "no space left for temporary files; TMPDIR names another directory".to_owned();
    }
    sqlite_message(error)
}

/// What SQLite says, without the script that rusqlite would quote.
pub(crate) fn sqlite_message(error: &rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use dqlite_client::Config;

    use super::*;

    #[test]
    fn context_keeps_the_status() {
        let refused: Result<()> = Err(Failure::unsafe_without_force("x exists"));
        let failure = refused.context("write x").unwrap_err();
        assert_eq!(failure.status, ExitStatus::Unsafe);
        assert_eq!(failure.message, "write x: x exists");
    }

    #[test]
    fn context_keeps_the_error_of_the_client() {
        let failure = Config::parse("h:0").context("connect").unwrap_err();
        assert_eq!(failure.status, ExitStatus::Usage);

        let cause = failure.client_error.unwrap();
        assert_eq!(failure.message, format!("connect: {cause}"));
    }

    #[test]
    fn request_without_effect_has_no_unknown_outcome() {
        let status = |status| Failure::new(status, "lost").without_effect().status;
        assert_eq!(status(ExitStatus::OutcomeUnknown), ExitStatus::Failed);
        assert_eq!(status(ExitStatus::Unreachable), ExitStatus::Unreachable);
    }
}
