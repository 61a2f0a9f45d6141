//! The exit statuses of commands, and the one mapping from an error to its status.

use std::error::Error as StdError;
use std::io;
use std::process::ExitCode;

use dqlite_archive::Error as ArchiveError;
use dqlite_client::{Error as ClientError, ErrorKind, Outcome};
use rusqlite::ErrorCode;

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

    /// The status for an error of a library. The outermost cause of a known type decides: a broken
    /// pipe inside an error of the client is a lost connection, and not a closed output.
    pub(super) fn of(error: &(dyn StdError + 'static)) -> Self {
        if let Some(error) = error.downcast_ref() {
            return Self::of_client(error);
        }
        if let Some(error) = error.downcast_ref() {
            return Self::of_archive(error);
        }
        if let Some(error) = error.downcast_ref() {
            return Self::of_sqlite(error);
        }
        if let Some(error) = error.downcast_ref::<io::Error>()
            && error.kind() == io::ErrorKind::BrokenPipe
        {
            return Self::ClosedPipe;
        }

        match error.source() {
            Some(cause) => Self::of(cause),
            None => Self::Failed,
        }
    }

    fn of_client(error: &ClientError) -> Self {
        match error.kind() {
            ErrorKind::Config => Self::Usage,
            ErrorKind::NoLeader | ErrorKind::Connect => Self::Unreachable,
            _ if error.outcome() == Outcome::Unknown => Self::OutcomeUnknown,
            _ => Self::Failed,
        }
    }

    const fn of_archive(error: &ArchiveError) -> Self {
        match error {
            ArchiveError::Settings(_) => Self::Usage,
            ArchiveError::Cluster(_) => Self::Unreachable,
            ArchiveError::Damaged(_) | ArchiveError::Unreadable(_) => Self::Damaged,
            _ => Self::Failed,
        }
    }

    fn of_sqlite(error: &rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Self::Damaged,
            _ => Self::Failed,
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status as u8)
    }
}

#[cfg(test)]
mod tests {
    use dqlite_client::Config;
    use rusqlite::ffi;

    use super::*;

    #[test]
    fn each_kind_of_error_has_its_status() {
        let config = Config::parse("h:0").unwrap_err();
        assert_eq!(ExitStatus::of(&config), ExitStatus::Usage);

        let archive = ArchiveError::Cluster("no leader".to_owned());
        assert_eq!(ExitStatus::of(&archive), ExitStatus::Unreachable);

        let sqlite = |code| rusqlite::Error::SqliteFailure(ffi::Error::new(code), None);
        assert_eq!(
            ExitStatus::of(&sqlite(ffi::SQLITE_CORRUPT)),
            ExitStatus::Damaged
        );
        assert_eq!(
            ExitStatus::of(&sqlite(ffi::SQLITE_BUSY)),
            ExitStatus::Failed
        );

        let closed = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(ExitStatus::of(&closed), ExitStatus::ClosedPipe);
        let not_utf8 = io::Error::from(io::ErrorKind::InvalidData);
        assert_eq!(ExitStatus::of(&not_utf8), ExitStatus::Failed);
    }
}
