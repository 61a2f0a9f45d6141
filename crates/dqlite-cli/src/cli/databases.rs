//! The rules and errors that the commands and the shell share when they copy or drop a database.

use dqlite_client::Error;
use dqlite_client::admin::IfExists;
use dqlite_proto::Code;

use super::failure::Failure;

pub(crate) const fn if_exists(is_forced: bool) -> IfExists {
    if is_forced {
        IfExists::Replace
    } else {
        IfExists::Fail
    }
}

/// Says which of the two databases stops a copy.
pub(crate) fn explain_copy(failure: Failure, source: &str, copy: &str) -> Failure {
    match failure.client_error.as_ref().and_then(Error::code) {
        Some(Code::CANTOPEN) => no_such_database(source),
        Some(Code::CONSTRAINT) => Failure::unsafe_without_force(format!(
            "the database {copy} is not empty. Nothing was changed; --force replaces it"
        )),
        _ => failure,
    }
}

pub(crate) fn no_such_database(name: &str) -> Failure {
    Failure::failed(format!("there is no database {name}"))
}
