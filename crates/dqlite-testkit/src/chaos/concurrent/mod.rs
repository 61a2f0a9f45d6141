//! Clients with random concurrent transactions, mixed with ordinary ones and with schema changes.
//!
//! In the order of their commits, SQLite must give the same replies and tables. SQLite gets the
//! rowids that the node has chosen, after a check that no other row has had them.

mod oracle;
mod statements;

use std::{fmt, thread};

use dqlite::blocking::Connection;
use dqlite::{Config, Result, Row};
use dqlite_proto::Code;
use dqlite_proto::sql;
use fastrand::Rng;

pub use self::oracle::check;
use self::statements::{SCHEMA, Statement};
use super::checks::Effect;
use super::workloads::{PAUSE, Shared};

/// The database of these clients.
pub const DATABASE: &str = "concurrent";
/// The number of clients in a run of chaos.
pub const CLIENTS: usize = 4;

type Rows = Vec<Vec<Option<i64>>>;

/// One transaction, and what its client has seen.
#[derive(Debug)]
pub struct Attempt {
    id: i64,
    statements: Vec<Statement>,
    replies: Vec<Reply>,
    effect: Effect,
}

#[derive(Debug, PartialEq, Eq)]
enum Reply {
    Rows(Rows),
    Changes(u64),
    Violation(String),
    Failure(Option<Code>),
}

/// Sends the statements of its transactions one at a time.
#[derive(Debug)]
pub struct Client {
    connection: Connection,
    rng: Rng,
    open: Option<Attempt>,
}

/// How the transactions of a run ended.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of all transactions.
    pub total: usize,
    /// Those that were acknowledged.
    pub commits: usize,
    /// Those that have failed because of another one.
    pub conflicts: usize,
}

/// Creates the tables.
pub fn prepare(config: &Config) -> Result<()> {
    Connection::open(config)?.execute_batch(SCHEMA)
}

/// Works until the run is over.
pub fn run(config: &Config, shared: &Shared) -> Result<Vec<Attempt>> {
    let (mut client, mut attempts) = (Client::open(config, fastrand::u64(..))?, Vec::new());
    while client.open.is_some() || !shared.is_over() {
        attempts.extend(client.step(shared.unique()));
        // The pause is short, because the transaction may have the write lock.
        thread::sleep(if client.open.is_some() {
            PAUSE / 10
        } else {
            PAUSE * 2
        });
    }
    Ok(attempts)
}

impl Client {
    /// The seed decides the statements.
    pub fn open(config: &Config, seed: u64) -> Result<Self> {
        Ok(Self {
            connection: Connection::open(config)?,
            rng: Rng::with_seed(seed),
            open: None,
        })
    }

    /// Returns true between two statements of a transaction.
    pub const fn is_in_transaction(&self) -> bool {
        self.open.is_some()
    }

    /// Sends one statement, and returns the transaction if it has ended. A new transaction gets the
    /// id `unique`. A statement that has not got the write lock is sent again by the next call.
    pub fn step(&mut self, unique: i64) -> Option<Attempt> {
        let mut attempt = self.open.take().unwrap_or_else(|| Attempt {
            id: unique,
            statements: statements::transaction(&mut self.rng, unique),
            replies: Vec::new(),
            effect: Effect::None,
        });
        if attempt.replies.is_empty() && self.connection.is_lost() {
            self.connection.reconnect().ok()?;
        }
        let result = self.send(&attempt.statements[attempt.replies.len()].sql);
        let effect = Effect::of(&result);
        match result.unwrap_or_else(|error| Reply::of_error(&error)) {
            Reply::Failure(Some(Code::BUSY)) => {}
            reply => attempt.replies.push(reply),
        }
        if attempt.replies.len() == attempt.statements.len() {
            attempt.effect = effect;
        } else if !attempt.must_end() {
            self.open = Some(attempt);
            return None;
        }
        // A session whose transaction has ended refuses this, and a lost one is replaced.
        if attempt.effect != Effect::Applied && self.send("ROLLBACK").is_err() {
            let _ = self.connection.reconnect();
        }
        Some(attempt)
    }

    fn send(&mut self, text: &str) -> Result<Reply> {
        if sql::statements(text).all(|it| it.returns_rows()) {
            return integers(&self.connection.query(text, ())?).map(Reply::Rows);
        }
        let done = self.connection.execute(text, ())?;
        Ok(Reply::of_change(text, done.rows_affected))
    }
}

impl Summary {
    /// Counts the outcomes.
    pub fn of(attempts: &[Attempt]) -> Self {
        Self {
            total: attempts.len(),
            commits: attempts
                .iter()
                .filter(|it| it.effect == Effect::Applied)
                .count(),
            conflicts: attempts.iter().filter(|it| it.has_conflict()).count(),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            total,
            commits,
            conflicts,
        } = self;
        writeln!(
            f,
            "{total} random transactions: {commits} commits, {conflicts} conflicts"
        )
    }
}

impl Attempt {
    fn has_conflict(&self) -> bool {
        self.replies
            .contains(&Reply::Failure(Some(Code::BUSY_SNAPSHOT)))
    }

    /// A concurrent transaction goes on after its conflict: the node must refuse the rest.
    fn must_end(&self) -> bool {
        let goes_on = self.has_conflict() && sql::is_begin_concurrent(&self.statements[0].sql);
        matches!(self.replies.last(), Some(Reply::Failure(_))) && !goes_on
    }
}

impl Reply {
    fn of_change(text: &str, changes: u64) -> Self {
        let counts = sql::statements(text).all(|it| it.kind.counts_rows());
        Self::Changes(if counts { changes } else { 0 })
    }

    fn of_error(error: &dqlite::Error) -> Self {
        match error.failure() {
            Some(it) if it.code.primary() == Code::CONSTRAINT => {
                Self::Violation(it.message.clone())
            }
            _ => Self::Failure(error.code()),
        }
    }
}

fn integers(rows: &[Row]) -> Result<Rows> {
    let values = |row: &Row| (0..row.len()).map(|index| row.get(index)).collect();
    rows.iter().map(values).collect()
}
