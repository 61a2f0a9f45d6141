//! The rules and errors that the commands and the shell share about whole databases.

use dqlite_client::admin::IfExists;
use dqlite_client::blocking::{Admin, Connection};
use dqlite_client::{Config, Error};
use dqlite_proto::Code;

use super::failure::{Failure, Result};

/// The query whose result [`Admin::require_database`] needs.
pub(crate) const SCHEMA_VERSION: &str = "PRAGMA schema_version";

/// Connects a command that only reads. A database that does not exist would look like an empty one.
pub(crate) fn open_existing(config: &Config) -> Result<Connection> {
    let mut connection = Connection::open(config)?;
    let schema_version = connection.query_scalar(SCHEMA_VERSION, ())?;
    Admin::new(config).require_database(schema_version)?;
    Ok(connection)
}

/// Returns true if a read has failed because its database does not exist.
pub(crate) fn is_missing(failure: &Failure) -> bool {
    failure.client_error.as_ref().and_then(Error::code) == Some(Code::DQLITE_NOTFOUND)
}

pub(crate) const fn if_exists(is_forced: bool) -> IfExists {
    if is_forced {
        IfExists::Replace
    } else {
        IfExists::Fail
    }
}

/// Says what to do about a target that stops a copy.
pub(crate) fn explain_copy(failure: Failure, copy: &str) -> Failure {
    match failure.client_error.as_ref().and_then(Error::code) {
        Some(Code::CONSTRAINT) => Failure::unsafe_without_force(format!(
            "the database {copy} is not empty. Nothing was changed; --force replaces it"
        )),
        _ => failure,
    }
}

pub(crate) fn no_such_database(name: &str) -> Failure {
    Failure::failed(format!("there is no database {name}"))
}
