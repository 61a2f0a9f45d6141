//! Lets the leader run a dump that needs an extension, which only nodes load.
//!
//! The dump runs in one transaction, so it is imported entirely or not at all. The database must
//! be empty, because a dump may have any statement, such as `DROP TABLE IF EXISTS users`.

use dqlite_client::Config;
use dqlite_client::blocking::{Connection, Transaction};
use dqlite_proto::sql::{Statement, StatementKind, TokenKind, Tokens, statements};

use super::copy::former_content::save_seen_by;
use super::copy::target::{drop_all, objects};
use super::copy::{Copied, CopyOptions, Existing, STATEMENT_TIMEOUT};
use super::text::options::TextOptions;
use super::text::sql_dump;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::cli::retry::Patience;
use crate::file::input::Input;
use crate::file::partial;
use crate::file::schema::{is_reserved, quoted};

const NOT_A_PART: &str = ". The database has its former content or the whole dump, never a part";
/// The pragmas of a dump that belong to the data. The others tune the file or the connection.
const STORED_PRAGMAS: [&str; 2] = ["user_version", "application_id"];
/// The pragmas that change what later statements do. The node runs the dump with all of them off.
const SWITCHES: [&str; 5] = [
    "case_sensitive_like",
    "foreign_keys",
    "ignore_check_constraints",
    "legacy_alter_table",
    "recursive_triggers",
];
const THROUGH_A_FILE: &str = "Load the dump into a new file with sqlite3 and the extension, and \
                              import that file into an empty database";

/// What the dump has done to the connection that it assumes.
#[derive(Default)]
struct Session {
    has_begun: bool,
    savepoints: Vec<String>,
    /// Those of `SWITCHES` that are on.
    switches: Vec<&'static str>,
}

/// A dump and its destination.
pub(super) struct NodeDump<'a> {
    pub(super) config: &'a Config,
    pub(super) input: &'a Input,
    pub(super) text: &'a TextOptions,
    pub(super) options: CopyOptions,
    /// The error of this process's SQLite, with its line.
    pub(super) lack: &'a str,
}

impl NodeDump<'_> {
    pub(super) fn run(&self, progress: &mut Progress) -> Result<Copied> {
        partial::say_at_signals(NOT_A_PART);

        let mut patience = Patience::new(self.options.patience);
        loop {
            let failure = match self.attempt(progress) {
                Ok(copied) => return Ok(copied),
                Err(failure) => failure,
            };
            if failure.status == ExitStatus::OutcomeUnknown {
                let advice = "The database has its former content or the whole dump. Check which \
                              before you retry";
                return Err(failure.followed_by(advice));
            }
            if !failure.is_transient() || !patience.pause(&failure.message, progress) {
                return Err(failure.followed_by("Nothing was imported"));
            }
        }
    }

    /// Only the commit can have an unknown outcome, because the node rolls back without it.
    fn attempt(&self, progress: &mut Progress) -> Result<Copied> {
        let mut connection = self.connect().map_err(Failure::without_effect)?;
        let begun = connection.transaction();
        let mut transaction = begun.map_err(|error| Failure::from(error).without_effect())?;

        let filled = self.fill(&mut transaction, progress);
        let copied = filled.map_err(Failure::without_effect)?;

        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;
        Ok(copied)
    }

    fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::open(self.config)?;
        // Rows may come before those that they refer to.
        connection.execute("PRAGMA foreign_keys = OFF", ())?;
        Ok(connection)
    }

    fn fill(&self, transaction: &mut Transaction<'_>, progress: &mut Progress) -> Result<Copied> {
        if self.options.existing == Existing::Replace {
            save_seen_by(transaction, self.config, self.options.patience, progress)?;
            drop_all(transaction)?;
        }
        if let Some((kind, name)) = objects(transaction)?.first() {
            return Err(Failure::unsafe_without_force(format!(
                "{}. Only a node can run this dump, and only in an empty database, but {} has the \
                 {kind} {name}. Name another database, or use dqlite shell TARGET < FILE",
                self.lack, self.config.database
            )));
        }

        progress.begin("copying", Unit::Bytes, self.input.bytes);
        let mut session = Session::default();
        sql_dump::each_statement(self.input, self.text, progress, |line, sql| {
            for statement in statements(sql) {
                let done = session.run(transaction, &statement);
                done.map_err(|failure| self.at_line(line, failure))?;
            }
            Ok(())
        })?;
        if session.is_in_transaction() {
            return Err(sql_dump::incomplete(self.input));
        }

        count(transaction)
    }

    /// A statement that the node refuses has the same status as in a dump that is loaded here.
    fn at_line(&self, line: u64, failure: Failure) -> Failure {
        let mut failure = failure.context(format_args!("{}:{line}", self.input));
        if failure.status == ExitStatus::Failed && !failure.is_transient() {
            failure.status = ExitStatus::Damaged;
        }
        failure
    }
}

impl Session {
    fn is_in_transaction(&self) -> bool {
        self.has_begun || !self.savepoints.is_empty()
    }

    /// Runs a statement of the dump. The dump's own transactions are only followed, because a
    /// COMMIT would make a part of the dump permanent.
    fn run(&mut self, transaction: &mut Transaction<'_>, statement: &Statement<'_>) -> Result<()> {
        let is_stored = |name: &&str| statement.pragma.is_some_and(|pragma| pragma.is(name));
        match statement.kind {
            StatementKind::Begin => self.has_begun = true,
            StatementKind::Commit => {
                self.has_begun = false;
                self.savepoints.clear();
            }
            // sqlite3 ends a dump in this way if it could not read the whole database.
            StatementKind::Rollback => {
                return Err(Failure::damaged("the dump rolls its rows back"));
            }
            StatementKind::Savepoint | StatementKind::Release | StatementKind::RollbackTo => {
                self.follow_savepoint(statement);
                execute(transaction, statement)?;
            }
            StatementKind::Pragma if STORED_PRAGMAS.iter().any(is_stored) => {
                execute(transaction, statement)?;
            }
            StatementKind::Pragma => self.follow_switch(statement),
            // It cannot run in a transaction, and changes no row.
            StatementKind::Vacuum => {}
            _ => {
                // Many dumps turn foreign keys on at their end, where that changes nothing.
                if let Some(name) = self.switches.first() {
                    return Err(Failure::damaged(format!(
                        "only a node can run this dump, and it cannot follow PRAGMA {name} = ON. \
                         {THROUGH_A_FILE}"
                    )));
                }
                execute(transaction, statement)?;
            }
        }
        Ok(())
    }

    fn follow_savepoint(&mut self, statement: &Statement<'_>) {
        let name = last_word(statement);
        let found = self.savepoints.iter().rposition(|open| *open == name);
        match (statement.kind, found) {
            (StatementKind::Savepoint, _) => self.savepoints.push(name),
            (StatementKind::Release, Some(at)) => self.savepoints.truncate(at),
            (StatementKind::RollbackTo, Some(at)) => self.savepoints.truncate(at + 1),
            _ => {}
        }
    }

    fn follow_switch(&mut self, statement: &Statement<'_>) {
        let Some(pragma) = statement.pragma.filter(|pragma| pragma.has_value) else {
            return;
        };
        let Some(name) = SWITCHES.into_iter().find(|name| pragma.is(name)) else {
            return;
        };
        // SQLite ignores this one in a transaction.
        if name == "foreign_keys" && self.is_in_transaction() {
            return;
        }

        self.switches.retain(|on| *on != name);
        if !matches!(last_word(statement).as_str(), "0" | "off" | "no" | "false") {
            self.switches.push(name);
        }
    }
}

fn execute(transaction: &mut Transaction<'_>, statement: &Statement<'_>) -> Result<()> {
    let sql = String::from_utf8_lossy(statement.text);
    let Err(error) = transaction.within(STATEMENT_TIMEOUT).execute(&sql, ()) else {
        return Ok(());
    };

    // sqlite3 dumps a virtual table as a write to the schema, which no node allows.
    let failure = Failure::from(error);
    let limits = [
        "may not be modified",
        "reserved for internal use",
        "too long",
    ];
    if limits.iter().any(|limit| failure.message.contains(limit)) {
        return Err(failure.followed_by(&format!(
            "Only a node can run this dump, and nodes do not allow this statement. {THROUGH_A_FILE}"
        )));
    }
    Err(failure)
}

/// The name of a savepoint or the value of a pragma, in lower case and without quotes.
fn last_word(statement: &Statement<'_>) -> String {
    let words = Tokens::new(statement.text)
        .filter(|token| token.kind != TokenKind::Comment && !matches!(token.text, b";" | b")"));
    let word = words.last().map_or_default(|token| token.text);
    let word = String::from_utf8_lossy(word).to_ascii_lowercase();
    word.trim_matches(['"', '`', '[', ']', '\'']).to_owned()
}

/// The numbers of the tables and of their rows.
fn count(transaction: &mut Transaction<'_>) -> Result<Copied> {
    let mut copied = Copied::default();
    for (kind, name) in objects(transaction)? {
        if kind != "table" || is_reserved(&name) {
            continue;
        }
        copied.tables += 1;

        let sql = format!("SELECT count(*) FROM {}", quoted(&name));
        let counted = transaction.within(STATEMENT_TIMEOUT).query_scalar(&sql, ());
        match counted.map_err(Failure::from) {
            Ok(rows) => copied.rows += i64::unsigned_abs(rows),
            Err(failure) if failure.is_transient() => return Err(failure),
            // Some virtual tables cannot list their rows, such as FTS4 without content.
            Err(_) => {}
        }
    }
    Ok(copied)
}
