//! Which statements clients may run.
//!
//! Nothing may reach a file of the node, change the whole process, make a database that fails its
//! own checks, or change the journal and the locks on which the store relies.

use std::ffi::c_int;
use std::sync::Arc;

use rusqlite::ffi;

use super::limits::{self, Violation};
use crate::store::Access;

const MEMORY_REASON: &str = "the limit is for all databases; set the node's memory_limit_bytes";
const DIRECTORY_REASON: &str = "the place is for all databases; set SQLITE_TMPDIR for the node";
const DURABILITY_REASON: &str = "the raft log makes each commit durable; leave the statement out";

/// Pragmas that may be neither read nor set, with the reasons.
const FORBIDDEN_PRAGMAS: &[(&str, &str)] = &[
    (
        "busy_timeout",
        "the node queues writers; set the option of the connection or of the node",
    ),
    (
        "delete_database",
        "the database would be deleted on one node only; use drop_database",
    ),
    (
        "locking_mode",
        "several clients use the database; use BEGIN IMMEDIATE or a lease",
    ),
    (
        "read_uncommitted",
        "readers never wait for the writer; leave the statement out",
    ),
    ("wal_checkpoint", DURABILITY_REASON),
];

/// Pragmas that may be read but not set, with the reasons.
const FIXED_PRAGMAS: &[(&str, &str)] = &[
    (
        "case_sensitive_like",
        "rows could break constraints and indexes that use LIKE; use GLOB",
    ),
    ("data_store_directory", DIRECTORY_REASON),
    ("hard_heap_limit", MEMORY_REASON),
    (
        "ignore_check_constraints",
        "CHECK constraints are always enforced; change the table",
    ),
    (
        "journal_mode",
        "the journal mode is always WAL; leave the statement out",
    ),
    (
        "page_size",
        "the page size is always 4096; leave the statement out",
    ),
    ("soft_heap_limit", MEMORY_REASON),
    ("synchronous", DURABILITY_REASON),
    ("temp_store_directory", DIRECTORY_REASON),
    ("wal_autocheckpoint", DURABILITY_REASON),
    (
        "writable_schema",
        "such changes can damage the database on all nodes; use ALTER TABLE",
    ),
];

/// Pragmas that only read, with or without an argument.
const QUERY_PRAGMAS: &[&str] = &[
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];

/// Pragmas that only read without an argument.
const VALUE_PRAGMAS: &[&str] = &[
    "application_id",
    "auto_vacuum",
    "cache_size",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "function_list",
    "page_count",
    "page_size",
    "schema_version",
    "user_version",
];

/// Decides about the actions that the store allows, and returns a verdict of SQLite's authorizer.
pub type ClientAuthorizer = Arc<dyn Fn(&Action<'_>) -> c_int + Send + Sync>;

/// Who decides about the statements of a connection.
pub(crate) struct Rules {
    pub(crate) access: Access,
    pub(crate) client: Option<ClientAuthorizer>,
}

/// What SQLite asks. Names need not be UTF-8.
#[derive(Debug)]
pub struct Action<'a> {
    /// SQLite's number of the action.
    pub code: c_int,
    /// The name of a pragma, or the file of ATTACH if it is a literal.
    pub first: Option<&'a [u8]>,
    /// The argument of a pragma, or the name of a function.
    pub second: Option<&'a [u8]>,
    /// The schema, such as `main`.
    pub database: Option<&'a [u8]>,
    /// The view or trigger that wants the action.
    pub inside: Option<&'a [u8]>,
}

impl Rules {
    pub(crate) fn verdict(&self, action: &Action<'_>) -> c_int {
        if let Some(reason) = action.danger() {
            limits::record(Violation::Forbidden(reason));
            return ffi::SQLITE_DENY;
        }
        if self.access == Access::ReadOnly && !action.only_reads() {
            return ffi::SQLITE_DENY;
        }

        // The client comes last, so it can only forbid more.
        match &self.client {
            Some(client) => client(action),
            None => ffi::SQLITE_OK,
        }
    }
}

impl Action<'_> {
    /// Why no client may do this, and what to use instead.
    fn danger(&self) -> Option<&'static str> {
        let calls = |function| is_one_of(self.second, &[function]);
        match self.code {
            ffi::SQLITE_ATTACH if !matches!(self.first, Some(b"" | b":memory:")) => Some(
                "statements cannot use the node's files; attach '' or ':memory:', open another \
                 connection, or use `dqlite backup`",
            ),
            ffi::SQLITE_FUNCTION if calls("fts3_tokenizer") => {
                Some("the function uses addresses of the process; use the node option extensions")
            }
            ffi::SQLITE_FUNCTION if calls("load_extension") => {
                Some("clients cannot load code into a node; use the node option extensions")
            }
            ffi::SQLITE_FUNCTION if calls("optimize") && self.inside.is_some() => {
                Some("the function writes; call it outside of views and triggers")
            }
            ffi::SQLITE_PRAGMA => {
                let has_argument = self.second.is_some();
                let fixed = if has_argument { FIXED_PRAGMAS } else { &[] };

                let mut refused = FORBIDDEN_PRAGMAS.iter().chain(fixed);
                let (_, reason) = refused.find(|(name, _)| is_one_of(self.first, &[name]))?;
                Some(reason)
            }
            _ => None,
        }
    }

    fn only_reads(&self) -> bool {
        match self.code {
            ffi::SQLITE_PRAGMA => self
                .first
                .is_some_and(|name| is_reading_pragma(name, self.second.is_some())),
            ffi::SQLITE_SELECT | ffi::SQLITE_RECURSIVE | ffi::SQLITE_READ | ffi::SQLITE_FUNCTION
            // Virtual tables prepare these also when they are only read. The view refuses them.
            | ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => true,
            _ => false,
        }
    }
}

/// Returns true for a pragma that changes neither the database nor the connection.
pub fn is_reading_pragma(name: &[u8], has_argument: bool) -> bool {
    is_one_of(Some(name), QUERY_PRAGMAS) || !has_argument && is_one_of(Some(name), VALUE_PRAGMAS)
}

fn is_one_of(name: Option<&[u8]>, names: &[&str]) -> bool {
    let Some(name) = name else {
        return false;
    };
    names
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}
