//! What each PRAGMA does, and the substitutes for those that no client may run.

use self::PragmaEffect::{Other, Reads, ReadsSchema, Refused, SetsSchema, SetsSession, Writes};
use super::{Pragma, TokenKind, Tokens, statements, unquoted};

/// What a PRAGMA does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PragmaEffect {
    /// It only reads, and its result follows from the schema and the session.
    ReadsSchema,
    /// It only reads.
    Reads,
    /// It may write to the database, and leaves the session as it is.
    Writes,
    /// It changes a setting that lasts as long as the session.
    SetsSession,
    /// The same, for one schema of the session.
    SetsSchema,
    /// No client may run it. The text says why, and what to use instead.
    Refused(&'static str),
    /// Nothing is promised. With a value, it may change the database or the session.
    Other,
}

/// The name of a PRAGMA, its effect without a value, and its effect with one.
///
/// A node refuses all that reaches its files, changes its whole process, makes a database that
/// fails its own checks, or changes the journal and the locks on which its store relies.
const PRAGMAS: &[(&str, PragmaEffect, PragmaEffect)] = &[
    ("analysis_limit", Other, SetsSession),
    ("application_id", Reads, Writes),
    ("auto_vacuum", Reads, Other),
    ("automatic_index", Other, SetsSession),
    ("busy_timeout", Refused(BUSY), Refused(BUSY)),
    ("cache_size", Reads, SetsSchema),
    ("cache_spill", Other, SetsSession),
    ("case_sensitive_like", Other, Refused(LIKE)),
    ("cell_size_check", Other, SetsSession),
    ("collation_list", ReadsSchema, Other),
    ("compile_options", Reads, Other),
    ("count_changes", Other, SetsSession),
    ("data_store_directory", Other, Refused(DIRECTORY)),
    ("data_version", Reads, Other),
    ("database_list", ReadsSchema, Other),
    ("delete_database", Refused(DELETE), Refused(DELETE)),
    ("encoding", Reads, Other),
    ("foreign_key_check", Reads, Reads),
    ("foreign_key_list", ReadsSchema, ReadsSchema),
    ("foreign_keys", Reads, SetsSession),
    ("freelist_count", Reads, Other),
    ("full_column_names", Other, SetsSession),
    ("function_list", ReadsSchema, Other),
    ("hard_heap_limit", Other, Refused(MEMORY)),
    ("ignore_check_constraints", Other, Refused(CHECK)),
    ("incremental_vacuum", Writes, Writes),
    ("index_info", ReadsSchema, ReadsSchema),
    ("index_list", ReadsSchema, ReadsSchema),
    ("index_xinfo", ReadsSchema, ReadsSchema),
    ("integrity_check", Reads, Reads),
    ("journal_mode", Other, Refused(JOURNAL)),
    ("legacy_alter_table", Other, SetsSession),
    ("locking_mode", Refused(LOCKING), Refused(LOCKING)),
    ("max_page_count", Other, SetsSchema),
    ("mmap_size", Other, SetsSchema),
    ("optimize", Writes, Writes),
    ("page_count", Reads, Other),
    ("page_size", Reads, Refused(PAGE_SIZE)),
    ("query_only", Other, SetsSession),
    ("quick_check", Reads, Reads),
    ("read_uncommitted", Refused(READERS), Refused(READERS)),
    ("recursive_triggers", Other, SetsSession),
    ("reverse_unordered_selects", Other, SetsSession),
    ("schema_version", Reads, Other),
    ("secure_delete", Other, SetsSchema),
    ("short_column_names", Other, SetsSession),
    ("soft_heap_limit", Other, Refused(MEMORY)),
    ("synchronous", Other, Refused(DURABILITY)),
    ("table_info", ReadsSchema, ReadsSchema),
    ("table_list", ReadsSchema, ReadsSchema),
    ("table_xinfo", ReadsSchema, ReadsSchema),
    ("temp_store", Other, SetsSession),
    ("temp_store_directory", Other, Refused(DIRECTORY)),
    ("threads", Other, SetsSession),
    ("trusted_schema", Other, SetsSession),
    ("user_version", Reads, Writes),
    ("wal_autocheckpoint", Other, Refused(DURABILITY)),
    ("wal_checkpoint", Refused(DURABILITY), Refused(DURABILITY)),
    ("writable_schema", Other, Refused(SCHEMA)),
];

// The reasons for refusals.
const BUSY: &str = "the node queues writers; set the option of the connection or of the node";
const CHECK: &str = "CHECK constraints are always enforced; change the table";
const DELETE: &str = "the database would be deleted on one node only; use drop_database";
const DIRECTORY: &str = "the place is for all databases; set SQLITE_TMPDIR for the node";
const DURABILITY: &str = "the raft log makes each commit durable; leave the statement out";
const JOURNAL: &str = "the journal mode is always WAL; leave the statement out";
const LIKE: &str = "rows could break constraints and indexes that use LIKE; use GLOB";
const LOCKING: &str = "several clients use the database; use BEGIN IMMEDIATE or a lease";
const MEMORY: &str = "the limit is for all databases; set the node's memory_limit_bytes";
const PAGE_SIZE: &str = "the page size is always 4096; leave the statement out";
const READERS: &str = "readers never wait for the writer; leave the statement out";
const SCHEMA: &str = "such changes can damage the database on all nodes; use ALTER TABLE";

/// A statement without result and effect.
const NO_RESULT: &str = "PRAGMA fullfsync = 0";
const OFF: &[&str] = &["0", "off", "no", "false"];

impl Pragma<'_> {
    /// What it does.
    pub fn effect(self) -> PragmaEffect {
        match PRAGMAS.iter().find(|(name, ..)| self.is(name)) {
            Some(&(_, _, with_value)) if self.has_value => with_value,
            Some(&(_, without_value, _)) => without_value,
            None => Other,
        }
    }
}

impl PragmaEffect {
    /// Returns true if the PRAGMA changes neither the database nor the session.
    pub const fn only_reads(self) -> bool {
        matches!(self, Reads | ReadsSchema)
    }
}

/// Returns the statement to run in place of a refused PRAGMA; `None` if the refusal stands.
///
/// Programs send some of these PRAGMAs to SQLite every day. One is accepted if its setting is in
/// force already, or means nothing to a replicated database. Nodes then run a statement with the
/// same result. For other servers, clients can send it.
pub fn pragma_substitute(sql: &str) -> Option<&'static str> {
    let statement = statements(sql).next()?;
    let pragma = statement.pragma?;

    let words = Tokens::new(statement.text).filter(|token| {
        use TokenKind::{Number, Quoted, Text, Word};
        matches!(token.kind, Number | Quoted | Text | Word)
    });
    let value = words.last().filter(|_| pragma.has_value);
    let value = value.map(|token| match token.kind {
        TokenKind::Number => token.text,
        _ => unquoted(&token),
    });
    let sets = |known: &[&str]| {
        value.is_some_and(|it| {
            known
                .iter()
                .any(|one| it.eq_ignore_ascii_case(one.as_bytes()))
        })
    };

    let name = pragma.name.to_ascii_lowercase();
    Some(match name.as_slice() {
        b"journal_mode" if value.is_none() || sets(&["wal"]) => "SELECT 'wal' AS journal_mode",
        b"locking_mode" if value.is_none() || sets(&["normal"]) => {
            "SELECT 'normal' AS locking_mode"
        }
        b"wal_autocheckpoint" => "SELECT 0 AS wal_autocheckpoint",
        b"wal_checkpoint" => "SELECT 0 AS busy, -1 AS log, -1 AS checkpointed",
        b"read_uncommitted" if value.is_none() => "SELECT 0 AS read_uncommitted",
        b"read_uncommitted" | b"synchronous" if value.is_some() => NO_RESULT,
        b"page_size" if sets(&["4096"]) => NO_RESULT,
        b"case_sensitive_like" | b"ignore_check_constraints" | b"writable_schema" if sets(OFF) => {
            NO_RESULT
        }
        _ => return None,
    })
}
