//! Clients whose deferred or yielding transactions read lists, think, and then append to lists.
//!
//! They read single keys and ranges, of which many have no row yet. They append to keys that they
//! have read and to others. So a node that checks too little before the first write causes lost
//! updates, write skew or phantoms, which [`serializability`] finds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use std::{fmt, mem, thread};

use dqlite::blocking::{Connection, GenericClient};
use dqlite::{Behavior, Config, Result};
use dqlite_proto::Code;
use dqlite_proto::sql::BEGIN_YIELDING;

use super::checks::Effect;
use super::serializability::{self, Id, Key, Lists, Transaction};
use super::workloads::{PAUSE, Shared};

/// The number of clients of each mode.
pub const CLIENTS: usize = 4;
/// The number of keys of each table that are in use at a time.
const KEYS: i64 = 24;
/// After this time the lowest key goes out of use and a new one comes, so lists stay short.
const KEY_STEP_MILLIS: u128 = 100;
const MAX_RANGE: i64 = 4;
/// The longest pause between the reads and the first write.
const MAX_THOUGHT_MILLIS: u64 = 30;
/// A waiter with this timeout takes a yielding lock after 0.4 s, so some holders think for longer.
const YIELDING_BUSY_TIMEOUT: &str = "PRAGMA dqlite_busy_timeout = 500";
const LONG_THOUGHT: Duration = Duration::from_millis(700);
/// Among this many transactions that were overtaken, some have read nothing that changed.
const MAX_CONFLICTS_ALONE: usize = 200;

/// The padding spreads the keys that are in use over several pages, and makes pages split.
const SCHEMA: &str = "
    CREATE TABLE by_rowid (key INTEGER PRIMARY KEY, elements TEXT, padding);
    CREATE TABLE by_key (key INTEGER PRIMARY KEY, elements TEXT, padding) WITHOUT ROWID;
    CREATE TABLE by_index (key INTEGER, elements TEXT, padding);
    CREATE INDEX by_index_key ON by_index (key);
    CREATE TABLE commits (key INTEGER, elements TEXT)";

/// A way to store lists.
#[derive(Debug)]
struct Table {
    name: &'static str,
    /// Takes the key and the element.
    append: &'static str,
    /// The order of the rows, and so of the elements.
    order: &'static str,
}

const TABLES: [Table; 3] = [
    Table {
        name: "by_rowid",
        append: "INSERT INTO by_rowid VALUES (?1, ?2, zeroblob(900))
                 ON CONFLICT DO UPDATE SET elements = elements || ' ' || ?2",
        order: "key",
    },
    Table {
        name: "by_key",
        append: "INSERT INTO by_key VALUES (?1, ?2, zeroblob(900))
                 ON CONFLICT DO UPDATE SET elements = elements || ' ' || ?2",
        order: "key",
    },
    Table {
        name: "by_index",
        append: "INSERT INTO by_index VALUES (?, ?, zeroblob(200))",
        order: "key, rowid",
    },
];

/// Every transaction appends to the one list of this table, and none reads it. That orders all
/// commits, so a single outdated read is enough for a cycle.
const COMMITS: Table = Table {
    name: "commits",
    append: "INSERT INTO commits VALUES (?, ?)",
    order: "rowid",
};

/// A table, and one of its keys or a range of them.
type Range = (&'static Table, RangeInclusive<i64>);

/// How a client begins its transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Without the write lock.
    Deferred,
    /// The same, but the client writes in another transaction than it reads.
    Cheating,
    /// With a write lock that yields.
    Yielding,
}

/// Runs one transaction after the other.
#[derive(Debug)]
pub struct Client {
    connection: Connection,
    mode: Mode,
}

/// One transaction, with times since the start of the run.
#[derive(Debug)]
pub struct Attempt {
    transaction: Transaction,
    /// When the response to its first read arrived.
    first_read: Option<Duration>,
    commit_sent: Option<Duration>,
    error: Option<Code>,
}

/// How the transactions of a run ended.
#[derive(Debug, Default)]
pub struct Summary {
    committed: usize,
    /// Committed, although another of them committed between their first read and first write.
    pub overtaken: usize,
    /// Failed with `SQLITE_BUSY_SNAPSHOT`.
    pub conflicts: usize,
    unknown: usize,
    total: usize,
}

/// Creates the tables.
pub fn prepare(config: &Config) -> Result<()> {
    Connection::open(config)?.execute_batch(SCHEMA)
}

/// Works until the run is over.
pub fn run(config: &Config, shared: &Shared, mode: Mode) -> Result<Vec<Attempt>> {
    let mut client = Client::open(config, mode)?;
    let mut attempts = Vec::new();
    while !shared.is_over() {
        attempts.push(client.attempt(shared));
        thread::sleep(PAUSE);
    }
    Ok(attempts)
}

/// Compares what the clients saw with what is stored. Also returns what is wrong.
pub fn check(config: &Config, attempts: &[Attempt]) -> Result<(Summary, Option<String>)> {
    let mut connection = Connection::open(config)?;
    // It takes the write lock, so it sees every commit.
    let mut last = connection.transaction()?;
    let mut lists = Lists::new();
    for table in TABLES.iter().chain([&COMMITS]) {
        lists.append(&mut table.rows(&mut last, &(0..=i64::MAX))?);
    }
    last.commit()?;
    let transactions: Vec<_> = attempts.iter().map(|one| one.transaction.clone()).collect();
    let order = lists.get(&COMMITS.key(0)).map_or(&[][..], Vec::as_slice);
    let summary = Summary::new(attempts, order);
    let verdict = serializability::check(&transactions, &lists).and_then(|()| summary.check());
    Ok((summary, verdict.err()))
}

impl Mode {
    /// The modes of a run.
    pub(super) const fn all(makes_mistakes: bool) -> [Self; 2] {
        let deferred = if makes_mistakes {
            Self::Cheating
        } else {
            Self::Deferred
        };
        [deferred, Self::Yielding]
    }

    /// Yielding clients have their own database, because they keep its write lock for long.
    pub fn config(self, usual: &Config) -> Config {
        match self {
            Self::Deferred | Self::Cheating => usual.clone(),
            Self::Yielding => usual.clone().with_database("yielding"),
        }
    }
}

impl Client {
    /// Connects to the database of [`prepare`].
    pub fn open(config: &Config, mode: Mode) -> Result<Self> {
        let connection = Connection::open(config)?;
        Ok(Self { connection, mode })
    }

    /// Runs one transaction.
    pub fn attempt(&mut self, shared: &Shared) -> Attempt {
        let mut attempt = Attempt::new(shared.unique());
        let Err(error) = self.run(&mut attempt, shared) else {
            return attempt;
        };
        attempt.error = error.code();

        if self.mode == Mode::Yielding {
            // The transaction may have read a commit that was lost. A conflict rules that out.
            if attempt.error != Some(Code::BUSY_SNAPSHOT) {
                let reads = mem::take(&mut attempt.transaction.reads);
                attempt.transaction.later_reads.extend(reads);
            }
            // This fails if the transaction has not begun, or has ended with its session.
            let _ = self.connection.execute("ROLLBACK", ());
        }
        attempt
    }

    fn run(&mut self, attempt: &mut Attempt, shared: &Shared) -> Result<()> {
        let connection = &mut self.connection;
        if connection.is_lost() {
            connection.reconnect()?;
        }
        match self.mode {
            Mode::Yielding => attempt.run_yielding(connection, shared),
            mode => attempt.run_deferred(connection, shared, mode == Mode::Cheating),
        }
    }
}

impl Attempt {
    const fn new(id: Id) -> Self {
        Self {
            transaction: Transaction {
                id,
                reads: Vec::new(),
                appends: BTreeSet::new(),
                later_reads: Vec::new(),
                effect: Effect::None,
            },
            first_read: None,
            commit_sent: None,
            error: None,
        }
    }

    fn run_deferred(
        &mut self,
        connection: &mut Connection,
        shared: &Shared,
        cheats: bool,
    ) -> Result<()> {
        let mut open = connection.transaction_with(Behavior::Deferred)?;
        let thought = Duration::from_millis(fastrand::u64(..MAX_THOUGHT_MILLIS));
        let range = self.read(&mut open, shared, thought)?;
        if cheats {
            open.commit()?;
            open = connection.transaction()?;
        }
        self.write(&mut open, shared, range)?;

        self.commit_sent = Some(shared.now());
        let result = open.commit();
        self.transaction.effect = Effect::of(&result);
        result
    }

    fn run_yielding(&mut self, connection: &mut Connection, shared: &Shared) -> Result<()> {
        connection.execute(YIELDING_BUSY_TIMEOUT, ())?;
        connection.execute(BEGIN_YIELDING, ())?;
        let thought = if fastrand::u8(..6) == 0 {
            LONG_THOUGHT
        } else {
            Duration::ZERO
        };
        let range = self.read(connection, shared, thought)?;
        self.write(connection, shared, range)?;

        self.commit_sent = Some(shared.now());
        let result = connection.execute("COMMIT", ());
        self.transaction.effect = Effect::of(&result);
        result.map(drop)
    }

    /// Reads, thinks, and may read again. Returns the range of the first read.
    fn read(
        &mut self,
        open: &mut impl GenericClient,
        shared: &Shared,
        thought: Duration,
    ) -> Result<Range> {
        let (table, keys) = choose(shared);
        self.transaction.reads = table.read(open, &keys)?;
        self.first_read = Some(shared.now());
        thread::sleep(thought);

        let again = match fastrand::u8(..3) {
            0 => Some((table, keys.clone())),
            1 => Some(choose(shared)),
            _ => None,
        };
        if let Some((table, keys)) = again {
            self.transaction.reads.extend(table.read(open, &keys)?);
        }
        Ok((table, keys))
    }

    fn write(
        &mut self,
        open: &mut impl GenericClient,
        shared: &Shared,
        (table, keys): Range,
    ) -> Result<()> {
        if fastrand::bool() {
            self.append(open, table, fastrand::i64(keys.clone()))?;
        }
        let (other, other_keys) = choose(shared);
        self.append(open, other, *other_keys.start())?;
        self.append(open, &COMMITS, 0)?;

        // What it has read must be the same on the state that it writes to.
        if fastrand::bool() {
            self.transaction.later_reads = table.read(open, &keys)?;
        }
        Ok(())
    }

    fn append(&mut self, open: &mut impl GenericClient, table: &Table, number: i64) -> Result<()> {
        if self.transaction.appends.insert(table.key(number)) {
            open.execute(table.append, [number, self.transaction.id])?;
        }
        Ok(())
    }
}

fn choose(shared: &Shared) -> Range {
    let lowest = i64::try_from(shared.now().as_millis() / KEY_STEP_MILLIS).unwrap_or_default();
    let first = lowest + fastrand::i64(0..KEYS);
    let more = i64::from(fastrand::bool()) * fastrand::i64(1..MAX_RANGE);
    let table = &TABLES[fastrand::usize(..TABLES.len())];
    (table, first..=first + more)
}

impl Table {
    const fn key(&self, number: i64) -> Key {
        Key {
            table: self.name,
            number,
        }
    }

    /// The list of each key in the range; that of a key without a row is empty.
    fn read(
        &self,
        open: &mut impl GenericClient,
        keys: &RangeInclusive<i64>,
    ) -> Result<Vec<(Key, Vec<Id>)>> {
        let mut found = self.rows(open, keys)?;
        let keys = keys.clone().map(|number| self.key(number));
        let list = |key| (key, found.remove(&key).unwrap_or_default());
        Ok(keys.map(list).collect())
    }

    fn rows(&self, open: &mut impl GenericClient, keys: &RangeInclusive<i64>) -> Result<Lists> {
        let Self { name, order, .. } = self;
        let (filter, bounds) = match (*keys.start(), *keys.end()) {
            (first, last) if first == last => ("= ?", vec![first]),
            (first, last) => ("BETWEEN ? AND ?", vec![first, last]),
        };
        let sql = format!("SELECT key, elements FROM {name} WHERE key {filter} ORDER BY {order}");
        let mut lists = Lists::new();
        for row in &open.query(&sql, &bounds)? {
            let list = lists.entry(self.key(row.get(0)?)).or_default();
            // No transaction has the id 0, so the check reports a text that is no number.
            let element = |text: &str| text.parse::<Id>().unwrap_or_default();
            list.extend(row.get::<String>(1)?.split(' ').map(element));
        }
        Ok(lists)
    }
}

impl Summary {
    /// Counts the outcomes. `order` has the transactions that committed.
    fn new(attempts: &[Attempt], order: &[Id]) -> Self {
        let mut summary = Self {
            total: attempts.len(),
            ..Self::default()
        };
        let mut acknowledged = BTreeMap::new();
        for attempt in attempts {
            match attempt.transaction.effect {
                Effect::Applied => drop(acknowledged.insert(attempt.transaction.id, attempt)),
                Effect::Unknown => summary.unknown += 1,
                Effect::None if attempt.error == Some(Code::BUSY_SNAPSHOT) => {
                    summary.conflicts += 1;
                }
                Effect::None => {}
            }
        }
        summary.committed = acknowledged.len();
        // An earlier commit came before the first write, which takes the lock. If it was sent after
        // the first read, it is not in the snapshot.
        let mut last_sent = None;
        for attempt in order.iter().filter_map(|id| acknowledged.get(id)) {
            summary.overtaken += usize::from(last_sent > attempt.first_read);
            last_sent = last_sent.max(attempt.commit_sent);
        }
        summary
    }

    /// A node that refuses every overtaken transaction has no cycles either, so that is checked.
    fn check(&self) -> Result<(), String> {
        let conflicts = self.conflicts;
        if self.overtaken == 0 && conflicts > MAX_CONFLICTS_ALONE {
            return Err(format!("all {conflicts} overtaken transactions failed"));
        }
        Ok(())
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = self.total - self.committed - self.conflicts - self.unknown;
        writeln!(f, "{} transactions that read first:", self.total)?;
        writeln!(
            f,
            "  {:5}  committed, at least {} of them although another commit came between their \
             first read and their first write",
            self.committed, self.overtaken
        )?;
        writeln!(f, "  {:5}  failed with BUSY_SNAPSHOT", self.conflicts)?;
        writeln!(f, "  {others:5}  failed otherwise")?;
        writeln!(f, "  {:5}  have an unknown outcome", self.unknown)
    }
}
