//! Decides whether a database exists, for the calls and commands that only read it. PURE.
//!
//! A database exists from its first write on. A node also opens a name that it does not know, and
//! then shows a *blank* database under it. So a reader takes two steps:
//!
//! 1. A database that has ever had a table exists. This needs no further request and no right.
//! 2. A blank one exists only if the node lists it. No node lists a database that was only opened.
//!
//! The list comes second, because a new leader may send it before it has applied its whole log.

use std::fmt::Write as _;

use dqlite_proto::{Code, Failure, File};

use super::databases::{DatabaseInfo, refusal};
use crate::error::{Error, Result};

/// The dump of a blank database has one page, and at most the header of a WAL.
const MAX_BLANK_BYTES: usize = 4096 + 32;
/// The place of the schema version in the first page. Each change of the schema raises it.
const SCHEMA_VERSION: std::ops::Range<usize> = 40..44;
const MAX_SHOWN_NAMES: usize = 20;

/// The first bytes of a dump, as far as they tell whether its database is blank.
#[derive(Debug, Default)]
pub(crate) struct DumpStart(Vec<u8>);

impl DumpStart {
    /// Takes the next bytes of any file of the dump.
    pub(crate) fn take(&mut self, bytes: &[u8]) {
        let room = (MAX_BLANK_BYTES + 1).saturating_sub(self.0.len());
        self.0.extend(bytes.iter().take(room));
    }

    /// Returns true if the database is blank, provided that no more bytes follow.
    pub(crate) fn is_blank(&self) -> bool {
        // Servers before 1.18.4 send empty files for a name that they do not know.
        let version = self.0.get(SCHEMA_VERSION).unwrap_or_default();
        self.0.len() <= MAX_BLANK_BYTES && version.iter().all(|byte| *byte == 0)
    }
}

/// Returns true if these are the files of a blank database.
pub(super) fn are_blank(files: &[File]) -> bool {
    let mut start = DumpStart::default();
    for file in files {
        start.take(&file.content);
    }
    !files.is_empty() && start.is_blank()
}

/// Returns true if a node has said that it has no such database.
pub(crate) fn is_missing(error: &Error) -> bool {
    error.code() == Some(Code::DQLITE_NOTFOUND)
}

/// Decides about a blank database, with the answer of the node at `address` to DATABASES.
pub(crate) fn require_listed(
    name: &str,
    listed: Result<Vec<DatabaseInfo>>,
    address: &str,
) -> Result<()> {
    match &listed {
        Ok(databases) if databases.iter().any(|it| it.name == name) => return Ok(()),
        Ok(_) => {}
        // An upstream node has no list, and `tls_admin` can deny it. Then step 1 alone decides.
        Err(error) if matches!(error.code(), Some(Code::NOTFOUND | Code::AUTH)) => {}
        Err(_) => return listed.map(drop),
    }

    let message = describe(name, listed.ok().as_deref());
    let code = Code::DQLITE_NOTFOUND;
    Err(refusal(Failure { code, message }, address))
}

/// Adds the names to the error of a node that has no such database. The code stays.
pub(crate) fn explain(error: Error, name: &str, listed: Result<Vec<DatabaseInfo>>) -> Error {
    let (Some(code), Some(address)) = (error.code(), error.address()) else {
        return error;
    };

    let message = describe(name, listed.ok().as_deref());
    refusal(Failure { code, message }, address)
}

/// A limited credential gets a list of only the databases that it covers.
fn describe(name: &str, listed: Option<&[DatabaseInfo]>) -> String {
    let Some(listed) = listed else {
        return format!(
            "there is no database {name}, or it has never had a table; the node does not list its \
             databases for this client"
        );
    };

    // The database may have been created since the node has missed it.
    let mut names: Vec<&str> = listed.iter().map(|it| it.name.as_str()).collect();
    names.retain(|other| *other != name);
    if names.is_empty() {
        return format!("there is no database {name}, and no other one that this client can read");
    }

    // A name that differs only in case must not be among those that are left out.
    names.sort_by_key(|other| !other.eq_ignore_ascii_case(name));
    let hidden = names.len().saturating_sub(MAX_SHOWN_NAMES);
    names.truncate(MAX_SHOWN_NAMES);
    let mut text = format!(
        "there is no database {name}; these exist: {}",
        names.join(", ")
    );
    if hidden > 0 {
        // Writing to a string cannot fail.
        let _ = write!(text, " and {hidden} more");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(names: impl IntoIterator<Item = String>) -> Vec<DatabaseInfo> {
        let info = |name| DatabaseInfo { name, bytes: 4096 };
        names.into_iter().map(info).collect()
    }

    #[test]
    fn long_list_begins_with_the_likely_name() {
        let names = (0..30).map(|number| format!("a{number}"));
        let databases = listed(names.chain(["shop".to_owned()]));
        let text = describe("Shop", Some(&databases));
        assert!(text.contains("these exist: shop, a0, a1, "), "{text}");
        assert!(text.ends_with(", a18 and 11 more"), "{text}");
    }

    #[test]
    fn unreachable_node_says_nothing_about_a_database() {
        let lost = Error::connect("h:1", "connection refused");
        let error = require_listed("app", Err(lost), "h:1").unwrap_err();
        assert!(!is_missing(&error), "{error}");
    }
}
