//! The rules and errors that the commands and the shell share when they copy or drop a database.

use dqlite_client::admin::IfExists;
use dqlite_proto::Code;

use super::exit_status::ExitStatus;

pub(crate) const fn if_exists(is_forced: bool) -> IfExists {
    if is_forced {
        IfExists::Replace
    } else {
        IfExists::Fail
    }
}

/// Says which of the two databases stops a copy.
pub(crate) fn explain_copy(error: dqlite_client::Error, source: &str, copy: &str) -> anyhow::Error {
    match error.code() {
        Some(Code::CANTOPEN) => no_such_database(source),
        Some(Code::CONSTRAINT) => ExitStatus::Unsafe.error(format!(
            "the database {copy} is not empty. Nothing was changed; --force replaces it"
        )),
        _ => error.into(),
    }
}

pub(crate) fn no_such_database(name: &str) -> anyhow::Error {
    ExitStatus::Failed.error(format!("there is no database {name}"))
}
