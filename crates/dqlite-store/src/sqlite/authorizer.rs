//! Which statements clients may run.
//!
//! Nothing may reach a file of the node, change the whole process, make a database that fails its
//! own checks, or change the journal and the locks on which the store relies. For PRAGMAs, the
//! [`PragmaRule`] of the store's settings decides.

use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rusqlite::ffi;

use super::limits::{self, Violation};
use super::written_tables::WrittenTables;
use crate::store::{Access, PragmaKind, PragmaRule};

/// Decides about the actions that the store allows, and returns a verdict of SQLite's authorizer.
pub type ClientAuthorizer = Arc<dyn Fn(&Action<'_>) -> c_int + Send + Sync>;

/// Who decides about the statements of a connection.
pub(crate) struct Rules {
    pub(crate) access: Access,
    pub(crate) pragmas: PragmaRule,
    pub(crate) client: Option<ClientAuthorizer>,
    /// Set for each action that the store allows, and that changes the connection.
    pub(crate) has_seen_change: Arc<AtomicBool>,
    /// Set when a statement is allowed to read one of dqlite's own tables.
    pub(crate) has_read_own_table: Arc<AtomicBool>,
    pub(crate) written_tables: Arc<WrittenTables>,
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
        if let Some(reason) = action.danger(self.pragmas) {
            limits::record(Violation::Forbidden(reason));
            return ffi::SQLITE_DENY;
        }
        if self.access == Access::ReadOnly && !action.only_reads(self.pragmas) {
            return ffi::SQLITE_DENY;
        }
        if self.access == Access::Fresh && !action.is_same_on_each_node(self.pragmas) {
            // SQLite reports a denied function as an ordinary error.
            limits::record(Violation::Forbidden("only the leader runs this statement"));
            return ffi::SQLITE_DENY;
        }

        if action.changes_connection(self.pragmas) {
            self.has_seen_change.store(true, Relaxed);
        }
        if action.reads_own_table() {
            self.has_read_own_table.store(true, Relaxed);
        }
        if let Some((database, table)) = action.written_table_outside_main() {
            self.written_tables.add(database, table);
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
    fn danger(&self, pragmas: PragmaRule) -> Option<&'static str> {
        let calls = |function| is_named(self.second, function);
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
            ffi::SQLITE_PRAGMA => match self.pragma_kind(pragmas) {
                PragmaKind::Refused(reason) => Some(reason),
                _ => None,
            },
            _ => None,
        }
    }

    fn reads_own_table(&self) -> bool {
        let is_own = |table: &[u8]| table.starts_with(b"_dqlite_");
        self.code == ffi::SQLITE_READ && self.first.is_some_and(is_own)
    }

    /// The database and the name of a temporary or attached table whose rows the action may change.
    fn written_table_outside_main(&self) -> Option<(&[u8], &[u8])> {
        let writes = matches!(
            self.code,
            ffi::SQLITE_INSERT
                | ffi::SQLITE_UPDATE
                | ffi::SQLITE_DELETE
                | ffi::SQLITE_CREATE_TABLE
                | ffi::SQLITE_CREATE_TEMP_TABLE
        );
        if !writes || is_named(self.database, "main") {
            return None;
        }

        // The rename of any table also updates the temporary schema.
        let table = self.first.filter(|it| !it.starts_with(b"sqlite_"))?;
        Some((self.database?, table))
    }

    fn only_reads(&self, pragmas: PragmaRule) -> bool {
        match self.code {
            ffi::SQLITE_PRAGMA => self.pragma_kind(pragmas) == PragmaKind::Reads,
            ffi::SQLITE_SELECT | ffi::SQLITE_RECURSIVE | ffi::SQLITE_READ | ffi::SQLITE_FUNCTION
            // Virtual tables prepare these also when they are only read. The view refuses them.
            | ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => true,
            _ => false,
        }
    }

    /// Returns true for a step of a transaction that only reads, unless it reads the counters or
    /// the settings of its connection.
    fn is_same_on_each_node(&self, pragmas: PragmaRule) -> bool {
        const COUNTERS: [&str; 3] = ["changes", "last_insert_rowid", "total_changes"];
        const PRAGMA_TABLE: &str = "pragma_";

        match self.code {
            ffi::SQLITE_TRANSACTION | ffi::SQLITE_SAVEPOINT => true,
            ffi::SQLITE_FUNCTION => !COUNTERS.iter().any(|name| is_named(self.second, name)),
            ffi::SQLITE_READ => {
                let beginning = self.first.and_then(|table| table.get(..PRAGMA_TABLE.len()));
                !is_named(beginning, PRAGMA_TABLE)
            }
            _ => self.only_reads(pragmas),
        }
    }

    /// Returns true if the action may leave a setting, a temporary object or an attached database.
    fn changes_connection(&self, pragmas: PragmaRule) -> bool {
        let is_temporary = || is_named(self.database, "temp");
        match self.code {
            ffi::SQLITE_ATTACH => true,
            // Each new object is an insert into the schema table. Other actions prove nothing:
            // the rename of any table also updates the temporary schema.
            ffi::SQLITE_INSERT => is_temporary(),
            // Migrations switch foreign keys off and on again. SQLite can tell their present state.
            ffi::SQLITE_PRAGMA if is_named(self.first, "foreign_keys") => false,
            ffi::SQLITE_PRAGMA if self.second.is_some() => match self.pragma_kind(pragmas) {
                PragmaKind::Reads | PragmaKind::Refused(_) => false,
                PragmaKind::Writes => is_temporary(),
                PragmaKind::Other => true,
            },
            _ => false,
        }
    }

    fn pragma_kind(&self, pragmas: PragmaRule) -> PragmaKind {
        pragmas(self.first.unwrap_or_default(), self.second.is_some())
    }
}

fn is_named(name: Option<&[u8]>, expected: &str) -> bool {
    name.is_some_and(|name| name.eq_ignore_ascii_case(expected.as_bytes()))
}
