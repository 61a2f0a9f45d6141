//! The client's errors as those of sqlx.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;

use dqlite_client::Outcome;
use sqlx_core::Error;
use sqlx_core::error::{BoxDynError, DatabaseError, ErrorKind};

/// An error of a statement or a connection, within `sqlx::Error::Database`.
#[derive(Debug)]
pub struct DqliteError {
    error: dqlite_client::Error,
    message: String,
}

/// Returns whether the failed statement or COMMIT may have taken effect.
///
/// `None` means that the error is not one of the statement, such as a row that cannot be decoded.
/// The statement may then have succeeded.
pub fn outcome(error: &Error) -> Option<Outcome> {
    match error {
        Error::PoolTimedOut | Error::PoolClosed | Error::Encode(_) | Error::Configuration(_) => {
            Some(Outcome::NotSent)
        }
        _ => client_error(error).map(dqlite_client::Error::outcome),
    }
}

pub(crate) fn client_error(error: &Error) -> Option<&dqlite_client::Error> {
    let own: &DqliteError = error.as_database_error()?.try_downcast_ref()?;
    Some(&own.error)
}

pub(crate) fn wrap(error: dqlite_client::Error) -> Error {
    let error = error.or_failed_reconnection();
    let message = (error.failure()).map_or_else(|| error.to_string(), |it| it.message.clone());
    Error::database(DqliteError { error, message })
}

impl DqliteError {
    /// The error of the client, with its kind, its outcome and the advice about a retry.
    pub const fn client_error(&self) -> &dqlite_client::Error {
        &self.error
    }
}

impl fmt::Display for DqliteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl StdError for DqliteError {}

impl DatabaseError for DqliteError {
    fn message(&self) -> &str {
        &self.message
    }

    /// SQLite's extended result code.
    fn code(&self) -> Option<Cow<'_, str>> {
        self.error.code().map(|code| code.0.to_string().into())
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> BoxDynError {
        self
    }

    fn kind(&self) -> ErrorKind {
        match &self.error {
            error if error.is_unique_violation() => ErrorKind::UniqueViolation,
            error if error.is_foreign_key_violation() => ErrorKind::ForeignKeyViolation,
            error if error.is_not_null_violation() => ErrorKind::NotNullViolation,
            error if error.is_check_violation() => ErrorKind::CheckViolation,
            _ => ErrorKind::Other,
        }
    }
}
