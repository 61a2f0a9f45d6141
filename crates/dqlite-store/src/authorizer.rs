//! Which statements clients may run.
//!
//! Nothing may reach a file of the node, change the whole process, make a database that fails its
//! own checks, or change the journal and the locks on which the store relies.

use std::ffi::c_int;
use std::sync::Arc;

use rusqlite::ffi;

use crate::readers::Access;

/// Pragmas that may be neither read nor set.
const FORBIDDEN_PRAGMAS: &[&str] = &[
    "busy_timeout",
    "delete_database",
    "locking_mode",
    "read_uncommitted",
    "wal_checkpoint",
];

/// Pragmas that may be read but not set.
const FIXED_PRAGMAS: &[&str] = &[
    "case_sensitive_like",
    "data_store_directory",
    "hard_heap_limit",
    "ignore_check_constraints",
    "journal_mode",
    "page_size",
    "soft_heap_limit",
    "synchronous",
    "temp_store_directory",
    "wal_autocheckpoint",
    "writable_schema",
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

/// Decides about the actions that the store allows. It returns a verdict of SQLite's authorizer.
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
        match &self.client {
            _ if !action.is_allowed(self.access) => ffi::SQLITE_DENY,
            Some(client) => client(action),
            None => ffi::SQLITE_OK,
        }
    }
}

impl Action<'_> {
    fn is_allowed(&self, access: Access) -> bool {
        self.is_safe() && (access == Access::ReadWrite || self.only_reads())
    }

    fn is_safe(&self) -> bool {
        match self.code {
            // A temporary database has no name. VACUUM needs one.
            ffi::SQLITE_ATTACH => self.first.is_some_and(<[u8]>::is_empty),
            ffi::SQLITE_FUNCTION => {
                // The first deals in addresses of the process. The second writes within a query.
                let hides_write = is_one_of(self.second, &["optimize"]) && self.inside.is_some();
                !is_one_of(self.second, &["fts3_tokenizer"]) && !hides_write
            }
            ffi::SQLITE_PRAGMA => {
                let sets_fixed = self.second.is_some() && is_one_of(self.first, FIXED_PRAGMAS);
                !is_one_of(self.first, FORBIDDEN_PRAGMAS) && !sets_fixed
            }
            _ => true,
        }
    }

    fn only_reads(&self) -> bool {
        match self.code {
            ffi::SQLITE_PRAGMA => {
                is_one_of(self.first, QUERY_PRAGMAS)
                    || self.second.is_none() && is_one_of(self.first, VALUE_PRAGMAS)
            }
            ffi::SQLITE_SELECT | ffi::SQLITE_RECURSIVE | ffi::SQLITE_READ | ffi::SQLITE_FUNCTION
            // Virtual tables prepare these also when they are only read. The view refuses them.
            | ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => true,
            _ => false,
        }
    }
}

fn is_one_of(name: Option<&[u8]>, names: &[&str]) -> bool {
    name.is_some_and(|name| {
        names
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    })
}
