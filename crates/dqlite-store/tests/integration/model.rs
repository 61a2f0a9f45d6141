//! Random programs on several connections give the same results as plain SQLite in WAL mode.
//!
//! Between the programs, the leader loses its tip or hands over to a follower that has only seen
//! entries and snapshots. In every other run the nodes have page files, with checkpoints and sweeps
//! at any moment. In the second half of the runs, most transactions spill. `DQLITE_SIM_SEED=n`
//! repeats one run.

use std::sync::atomic::Ordering;
use std::{env, thread};

use dqlite_log::SimulatedDirectory;
use dqlite_store::Error;
use dqlite_store::rusqlite::{self, ffi};
use fastrand::Rng;
use tempfile::TempDir;

use crate::node::{Client, Node, Rows, code, query, snapshot_bytes};

const RUNS: u64 = 24;
const ROUNDS: usize = 6;
const STATEMENTS: usize = 120;
const CLIENTS: usize = 3;
const TABLES: [&str; 3] = ["t0", "t1", "t2"];
const READ_SCHEMA: &str = "SELECT name, sql FROM sqlite_schema ORDER BY name";

type Outcome = Result<Rows, i32>;

#[test]
fn long_tier_store_agrees_with_plain_sqlite() {
    let chosen = env::var("DQLITE_SIM_SEED")
        .ok()
        .map(|seed| seed.parse().unwrap());
    for seed in chosen.map_or(0..RUNS, |seed| seed..seed + 1) {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        for _ in 0..ROUNDS {
            model.run_programs();
            model.lose_tip();
            model.compare_nodes();
            if model.random.bool() {
                model.hand_over();
            }
            model.leader.0.store.lead();
        }
    }
}

struct Model {
    random: Rng,
    /// Each node has a reader that lives through the whole run.
    leader: (Node, Client),
    follower: (Node, Client),
    directory: TempDir,
    spills: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        let spills = seed >= RUNS / 2;
        let with_reader = || {
            let node = match seed % 2 {
                _ if spills => Node::spilling(&SimulatedDirectory::new(seed), 1 + seed % 4),
                0 => Node::follower(),
                _ => Node::paged(&SimulatedDirectory::new(seed)),
            };
            let differences = &node.raft.writes_differences;
            differences.store(!seed.is_multiple_of(5), Ordering::SeqCst);
            let reader = node.reader();
            (node, reader)
        };
        let model = Self {
            random: Rng::with_seed(seed),
            leader: with_reader(),
            follower: with_reader(),
            directory: tempfile::tempdir().unwrap(),
            spills,
        };
        model.leader.0.store.lead();
        let pair = model.connect();
        pair.run(&format!("PRAGMA auto_vacuum = {}", seed % 3));
        pair.run("VACUUM");
        for table in TABLES {
            pair.run(&create(table));
        }
        model
    }

    fn connect(&self) -> Pair {
        let plain = rusqlite::Connection::open(self.directory.path().join("plain")).unwrap();
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = 0; PRAGMA busy_timeout = 0";
        plain.execute_batch(settings).unwrap();
        let pair = Pair {
            ours: self.leader.0.impatient_writer(),
            plain,
        };
        pair.run(READ_SCHEMA);
        pair
    }

    fn run_programs(&mut self) {
        let pairs = [(); CLIENTS].map(|()| self.connect());
        let mut pair = &pairs[0];
        for _ in 0..STATEMENTS {
            maybe_store(&self.leader.0, &mut self.random);
            if self.random.u8(..3) == 0 {
                pair = &pairs[self.random.usize(..CLIENTS)];
            }
            if pair.plain.is_autocommit() && self.random.u8(..12) == 0 {
                // An interrupt has come after SQLite's commit. Another writer then moves on.
                let _result = pair.ours.step(&write(&mut self.random));
                pair.ours.connection.finish_statement(false).unwrap();
                self.connect().run(&write(&mut self.random));
                pair.run(READ_SCHEMA);
            } else {
                pair.run(&statement(&mut self.random));
            }

            // After a large commit a connection reads the schema anew, while its twin would keep an
            // outdated one.
            if self.spills && pair.plain.is_autocommit() {
                pair.run(READ_SCHEMA);
            }
        }
    }

    /// Queues transactions, commits some of their entries, and ends the leadership.
    fn lose_tip(&mut self) {
        let plain = self.connect().plain;
        let node = &self.leader.0;
        node.pause();
        // Transactions that spill would not share entries.
        node.raft.has_older_member.store(true, Ordering::SeqCst);
        plain.execute_batch("BEGIN").unwrap();
        let mut writers = Vec::new();
        let mut proposal: Option<(Vec<u8>, usize)> = None;
        let mut committed = 0;
        for index in 0..self.random.usize(2..10) {
            let client = node.writer();
            plain
                .execute_batch(&format!("SAVEPOINT before{index}"))
                .unwrap();
            client.script("BEGIN IMMEDIATE");
            // The first statement makes sure that the transaction needs an entry.
            for sql in [
                format!("PRAGMA user_version = {index}"),
                write(&mut self.random),
            ] {
                assert_eq!(
                    outcome(client.run(&sql)),
                    plain_outcome(&plain, &sql),
                    "{sql}"
                );
            }
            client.step("COMMIT").unwrap();
            writers.push(thread::spawn(move || {
                client.connection.finish_statement(true)
            }));
            node.await_writers();
            maybe_store(node, &mut self.random);
            if self.random.bool() {
                if let Some((entry, transactions)) = proposal.take() {
                    node.commit(&entry);
                    committed = transactions;
                }
                proposal = Some((node.propose(), writers.len()));
            }
        }
        node.store.follow();
        node.resume();
        node.raft.has_older_member.store(false, Ordering::SeqCst);

        let proposed = proposal
            .as_ref()
            .map_or(0, |(_, transactions)| *transactions);
        plain
            .execute_batch(&format!("SAVEPOINT before{}", writers.len()))
            .unwrap();
        for (index, writer) in writers.into_iter().enumerate() {
            match writer.join().unwrap() {
                Ok(()) => assert!(index < committed),
                Err(Error::LeadershipLost) => assert!((committed..proposed).contains(&index)),
                Err(Error::NotLeader) => assert!(index >= proposed),
                Err(other) => panic!("{other}"),
            }
        }
        if let Some((entry, _)) = proposal.filter(|_| self.random.bool()) {
            node.commit(&entry);
            committed = proposed;
        }
        plain
            .execute_batch(&format!("ROLLBACK TO before{committed}; COMMIT"))
            .unwrap();
    }

    fn compare_nodes(&mut self) {
        let (leader, follower) = (&self.leader.0, &self.follower.0);
        let entries = std::mem::take(&mut *leader.raft.log.lock().unwrap());
        if self.random.u8(..4) == 0 {
            let bytes = snapshot_bytes(&leader.store.snapshot());
            let snapshot = follower.store.read_snapshot(&mut bytes.as_slice());
            follower.store.restore(&snapshot.unwrap());
        } else if leader.store.page_file().is_used() && self.random.u8(..3) == 0 {
            let mut offer = leader.store.snapshot();
            let root = leader.store.store_pages(&mut offer).unwrap();
            let copy = follower
                .store
                .catch_up(&root, &mut |it: &_| offer.read_blocks(it));
            follower.store.restore(&copy.unwrap());
        } else {
            for entry in entries {
                follower.store.apply(&entry).unwrap();
                maybe_store(follower, &mut self.random);
            }
        }
        assert!(leader.file() == follower.file());

        let plain = rusqlite::Connection::open(self.directory.path().join("plain")).unwrap();
        let contents = TABLES.map(|table| format!("SELECT * FROM {table} ORDER BY id"));
        let general = [READ_SCHEMA, "PRAGMA user_version", "PRAGMA integrity_check"];
        for sql in general
            .into_iter()
            .chain(contents.iter().map(String::as_str))
        {
            for reader in [&self.leader.1, &self.follower.1] {
                assert!(
                    outcome(reader.run(sql)) == plain_outcome(&plain, sql),
                    "{sql}"
                );
            }
        }
    }

    fn hand_over(&mut self) {
        std::mem::swap(&mut self.leader, &mut self.follower);
    }
}

fn maybe_store(node: &Node, random: &mut Rng) {
    if node.store.is_paged(1) && random.u8(..4) == 0 {
        node.store.store_pages(&mut node.store.snapshot()).unwrap();
        node.store.sweep().unwrap();
    }
}

/// A connection to the store, and its twin.
struct Pair {
    ours: Client,
    plain: rusqlite::Connection,
}

impl Pair {
    fn run(&self, sql: &str) {
        assert_eq!(
            outcome(self.ours.run(sql)),
            plain_outcome(&self.plain, sql),
            "{sql}"
        );
        let is_autocommit = self.ours.connection.sqlite().is_autocommit();
        assert_eq!(is_autocommit, self.plain.is_autocommit(), "{sql}");
    }
}

/// An outdated transaction gets `SQLITE_BUSY_SNAPSHOT` from the store even while another one has
/// the lock. Plain SQLite says `SQLITE_BUSY` until then, so the two count as the same.
fn outcome(result: Result<Rows, Error>) -> Outcome {
    match result {
        Ok(rows) => Ok(rows),
        Err(Error::Sqlite(error)) if code(&error) != ffi::SQLITE_BUSY_SNAPSHOT => Err(code(&error)),
        Err(Error::Sqlite(_) | Error::BusySnapshot) => Err(ffi::SQLITE_BUSY),
        Err(other) => panic!("{other}"),
    }
}

fn plain_outcome(plain: &rusqlite::Connection, sql: &str) -> Outcome {
    outcome(query(plain, sql).map_err(Error::Sqlite))
}

fn create(table: &str) -> String {
    format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, k UNIQUE, v)")
}

fn statement(random: &mut Rng) -> String {
    let table = TABLES[random.usize(..TABLES.len())];
    let sql = match random.u8(..32) {
        0 | 1 => "BEGIN",
        2 => "BEGIN IMMEDIATE",
        3..=7 => "COMMIT",
        8 => "ROLLBACK",
        9 => "SAVEPOINT s",
        10 => "ROLLBACK TO s",
        11 => "RELEASE s",
        12 => "VACUUM",
        13 => "PRAGMA incremental_vacuum(20)",
        14 => "PRAGMA cache_size = 10",
        15 => "PRAGMA secure_delete = OFF",
        16 => "PRAGMA quick_check",
        17..=20 => &format!("SELECT count(*), total(k), total(length(v)), max(id) FROM {table}"),
        _ => &write(random),
    };
    sql.to_owned()
}

fn write(random: &mut Rng) -> String {
    let table = TABLES[random.usize(..TABLES.len())];
    let (key, rows, modulus) = (random.u32(..2000), random.u32(1..60), random.u32(1..6));
    let width = [10, 10, 900, 9000][random.usize(..4)];
    match random.u8(..20) {
        0 => format!("DROP TABLE {table}"),
        1..=3 => create(table),
        4 => format!("CREATE INDEX {table}_v ON {table} (substr(v, -9))"),
        5 => format!("DROP INDEX {table}_v"),
        6 => format!("ALTER TABLE {table} ADD c{key} DEFAULT {rows}"),
        7..=9 => format!("DELETE FROM {table} WHERE id % {modulus} = 0 RETURNING k"),
        10..=12 => format!("UPDATE {table} SET v = printf('%{width}d', k) WHERE k % {modulus} = 0"),
        _ => format!(
            "WITH RECURSIVE c(i) AS (SELECT {key} UNION ALL SELECT i + 1 FROM c LIMIT {rows}) \
             INSERT INTO {table} (k, v) SELECT i, printf('%{width}d', i) FROM c"
        ),
    }
}
