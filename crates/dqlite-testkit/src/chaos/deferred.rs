//! Clients whose deferred transactions read lists, think, and then append to lists.
//!
//! They read single keys and ranges, of which many have no row yet. They append to keys that they
//! have read and to others. So a node that checks too little before the first write causes lost
//! updates, write skew or phantoms, which [`serializability`] finds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use dqlite::blocking::{Connection, GenericClient};
use dqlite::{Behavior, Config, Result};
use dqlite_proto::Code;

use super::checks::Effect;
use super::serializability::{self, Id, Key, Lists, Transaction};
use super::workloads::{PAUSE, Shared};

/// The number of clients.
pub const CLIENTS: usize = 4;
/// The number of keys of each table that are in use at a time.
const KEYS: i64 = 24;
/// After this time the lowest key goes out of use and a new one comes, so lists stay short.
const KEY_STEP_MILLIS: u128 = 100;
const MAX_RANGE: i64 = 4;
/// The longest pause between the reads and the first write.
const MAX_THOUGHT_MILLIS: u64 = 30;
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
    overtaken: usize,
    /// Failed with `SQLITE_BUSY_SNAPSHOT`.
    conflicts: usize,
    unknown: usize,
    total: usize,
}

/// Creates the tables.
pub fn prepare(config: &Config) -> Result<()> {
    Connection::open(config)?.execute_batch(SCHEMA)
}

/// Works until the run is over. A client that `cheats` writes in another transaction than it reads.
pub fn run(config: &Config, shared: &Shared, cheats: bool) -> Result<Vec<Attempt>> {
    let mut connection = Connection::open(config)?;
    let mut attempts = Vec::new();
    while !shared.is_over() {
        let mut attempt = Attempt::new(shared.unique());
        let result = attempt.run(&mut connection, shared, cheats);
        attempt.error = result.err().and_then(|error| error.code());
        attempts.push(attempt);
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

    fn run(&mut self, connection: &mut Connection, shared: &Shared, cheats: bool) -> Result<()> {
        if connection.is_lost() {
            connection.reconnect()?;
        }
        let mut open = connection.transaction_with(Behavior::Deferred)?;
        let (table, keys) = choose(shared);
        self.transaction.reads = table.read(&mut open, &keys)?;
        self.first_read = Some(shared.now());
        thread::sleep(Duration::from_millis(fastrand::u64(..MAX_THOUGHT_MILLIS)));
        if fastrand::bool() {
            let (table, keys) = choose(shared);
            self.transaction.reads.extend(table.read(&mut open, &keys)?);
        }
        if cheats {
            open.commit()?;
            open = connection.transaction()?;
        }
        if fastrand::bool() {
            self.append(&mut open, table, fastrand::i64(keys.clone()))?;
        }
        let (other, other_keys) = choose(shared);
        self.append(&mut open, other, *other_keys.start())?;
        self.append(&mut open, &COMMITS, 0)?;
        // What it has read must be the same on the state that it writes to.
        if fastrand::bool() {
            self.transaction.later_reads = table.read(&mut open, &keys)?;
        }
        self.commit_sent = Some(shared.now());
        let result = open.commit();
        self.transaction.effect = Effect::of(&result);
        result
    }

    fn append(&mut self, open: &mut impl GenericClient, table: &Table, number: i64) -> Result<()> {
        if self.transaction.appends.insert(table.key(number)) {
            open.execute(table.append, [number, self.transaction.id])?;
        }
        Ok(())
    }
}

/// A table, and one of its keys or a range of them.
fn choose(shared: &Shared) -> (&'static Table, RangeInclusive<i64>) {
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
            return Err(format!(
                "deferred: all {conflicts} overtaken transactions failed"
            ));
        }
        Ok(())
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = self.total - self.committed - self.conflicts - self.unknown;
        writeln!(f, "{} deferred transactions that read first:", self.total)?;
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
