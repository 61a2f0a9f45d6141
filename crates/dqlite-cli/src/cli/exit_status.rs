//! The exit statuses of commands, and the errors that lead to them.

use std::fmt;
use std::io;
use std::process::ExitCode;

use dqlite_client::{Error, ErrorKind, Outcome};

use super::terminal_text::escaped;

/// The exit status of a command. `dqlite node` has further ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ExitStatus {
    /// Done.
    Success = 0,
    /// A statement, a request or a check failed.
    Failed = 1,
    /// The data is corrupt: a backup, a dump or a directory.
    Damaged = 2,
    /// No server or no leader was found, or TLS failed. Nothing was executed.
    Unreachable = 3,
    /// A write was sent, and its reply is missing.
    OutcomeUnknown = 4,
    /// Refused, because it would overwrite or delete something.
    Unsafe = 5,
    /// The command line is wrong.
    Usage = 64,
    /// Ended by Ctrl-C.
    Interrupted = 130,
    /// The reader of the output has closed the pipe.
    ClosedPipe = 141,
}

impl ExitStatus {
    /// Creates an error that ends the command with this status.
    pub(crate) fn error(self, text: impl fmt::Display) -> anyhow::Error {
        let text = text.to_string();
        StatusError { status: self, text }.into()
    }

    /// The status of a process of this project.
    pub(crate) fn of_code(code: i32) -> Self {
        const ALL: [ExitStatus; 9] = [
            ExitStatus::Success,
            ExitStatus::Failed,
            ExitStatus::Damaged,
            ExitStatus::Unreachable,
            ExitStatus::OutcomeUnknown,
            ExitStatus::Unsafe,
            ExitStatus::Usage,
            ExitStatus::Interrupted,
            ExitStatus::ClosedPipe,
        ];
        let known = ALL
            .into_iter()
            .find(|status| i32::from(*status as u8) == code);
        known.unwrap_or(Self::Failed)
    }

    /// The status for an error.
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        for cause in error.chain() {
            if let Some(known) = cause.downcast_ref::<StatusError>() {
                return known.status;
            }
            if let Some(client) = cause.downcast_ref::<Error>() {
                return Self::of_client(client);
            }
            if let Some(io) = cause.downcast_ref::<io::Error>()
                && io.kind() == io::ErrorKind::BrokenPipe
            {
                return Self::ClosedPipe;
            }
        }
        Self::Failed
    }

    fn of_client(error: &Error) -> Self {
        match error.kind() {
            ErrorKind::Config => Self::Usage,
            ErrorKind::NoLeader | ErrorKind::Connect => Self::Unreachable,
            _ if error.outcome() == Outcome::Unknown => Self::OutcomeUnknown,
            _ => Self::Failed,
        }
    }

    /// Prints the error of a command to stderr, and returns the exit code of the process.
    pub(crate) fn finish(result: anyhow::Result<Self>) -> ExitCode {
        let status = result.unwrap_or_else(|error| {
            let status = Self::of(&error);
            if status != Self::ClosedPipe {
                eprintln!("dqlite: {}", escaped(&describe(&error)));
            }
            status
        });
        status.into()
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status as u8)
    }
}

/// An error with its exit status.
#[derive(Debug)]
struct StatusError {
    status: ExitStatus,
    text: String,
}

impl fmt::Display for StatusError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for StatusError {}

/// The error and its causes in one text. Errors of the client contain their causes already.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        if !text.is_empty() {
            text.push_str(": ");
        }
        text.push_str(&cause.to_string());
        if cause.is::<Error>() {
            break;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;
    use dqlite_client::Config;

    use super::*;

    #[test]
    fn status_is_found_below_context() {
        let error = Err::<(), _>(ExitStatus::Unsafe.error("x exists"))
            .context("write x")
            .unwrap_err();
        assert_eq!(ExitStatus::of(&error), ExitStatus::Unsafe);
        assert_eq!(describe(&error), "write x: x exists");
        let error = anyhow::Error::new(Config::parse("h:0").unwrap_err());
        assert_eq!(ExitStatus::of(&error), ExitStatus::Usage);
        let closed = anyhow::Error::new(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(
            ExitStatus::of(&closed.context("write")),
            ExitStatus::ClosedPipe
        );
        assert_eq!(
            ExitStatus::of(&anyhow::anyhow!("other")),
            ExitStatus::Failed
        );
    }
}
