//! A client that waits for each of its statements, and the large database that it changes.
//!
//! Each row fills a page, and has the number of the statement that has written it. After each
//! drop, the table has a new name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dqlite_store::rusqlite::ErrorCode::DatabaseBusy;
use dqlite_store::{Access, Connection, Error, TargetDatabase};

use crate::resources::disk_health::assessment::Problem;
use crate::simulation::World;
use crate::simulation::clients::{NoInterrupt, is_refusal, open, query};
use crate::simulation::history::DATABASES;

pub(super) const BULK: &str = "bulk";

/// The client gives up on a commit after this time.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The version of each row, by its id.
type Rows = BTreeMap<u32, u32>;

#[derive(Default)]
pub(super) struct Bulk {
    /// The number of drops so far.
    generation: u32,
    /// The number of statements so far.
    version: u32,
    /// What the table may have now. Each statement with an unknown outcome adds to these.
    possible: BTreeSet<Rows>,
    /// What the table of each generation may have had at any time.
    former: BTreeSet<(u32, Rows)>,
    /// When the last wait for room has failed.
    pub(super) wait_failed_at: Option<Instant>,
}

/// A change of so many rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Insert(u32),
    /// Of the first rows.
    Update(u32),
    /// Of the last rows.
    Delete(u32),
    /// Of all rows. SQLite writes only the root, the first page and a trunk of the freelist.
    Clear,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    /// A full disk or damage has refused it.
    Refused,
    /// It has had no effect, for lack of a leader or of the lock.
    Failed,
    Unknown,
}

impl Bulk {
    /// The last id that the table may have.
    pub(super) fn last_id(&self) -> u32 {
        let ids = self.possible.iter().filter_map(|it| it.keys().next_back());
        ids.copied().max().unwrap_or(0)
    }

    fn statement(&self, change: Change) -> String {
        let (table, last) = (table(self.generation), self.last_id());
        let values = format!("{0}, printf('%03000d', {0})", self.version);
        match change {
            Change::Insert(count) => format!(
                "WITH ids(id) AS (SELECT {last} + 1 UNION ALL \
                 SELECT id + 1 FROM ids WHERE id < {last} + {count}) \
                 INSERT INTO {table} SELECT id, {values} FROM ids"
            ),
            Change::Update(count) => {
                format!("UPDATE {table} SET (version, filler) = ({values}) WHERE id <= {count}")
            }
            Change::Delete(count) => format!("DELETE FROM {table} WHERE id > {last} - {count}"),
            Change::Clear => format!("DELETE FROM {table}"),
        }
    }

    fn record(&mut self, change: Change, outcome: Outcome) {
        let (last, version) = (self.last_id(), self.version);
        let before = match outcome {
            Outcome::Committed => std::mem::take(&mut self.possible),
            Outcome::Unknown => self.possible.clone(),
            Outcome::Refused | Outcome::Failed => return,
        };

        for mut rows in before {
            match change {
                Change::Insert(count) => rows.extend((1..=count).map(|nth| (last + nth, version))),
                Change::Update(count) => rows.range_mut(..=count).for_each(|row| *row.1 = version),
                Change::Delete(count) => rows.retain(|id, _| id + count <= last),
                Change::Clear => rows.clear(),
            }
            self.add_possible(rows);
        }
    }

    fn add_possible(&mut self, rows: Rows) {
        self.former.insert((self.generation, rows.clone()));
        self.possible.insert(rows);
    }
}

impl World {
    pub(super) fn create_bulk(&mut self) {
        let table = table(self.storage().bulk.generation);
        let sql =
            format!("CREATE TABLE IF NOT EXISTS {table} (id INTEGER PRIMARY KEY, version, filler)");
        self.insist("a database cannot be created", |world| {
            world.execute(BULK, &sql) == Outcome::Committed
        });
        self.storage().bulk.add_possible(Rows::new());
    }

    pub(super) fn change_bulk(&mut self, change: Change) -> Outcome {
        let bulk = &mut self.storage().bulk;
        bulk.version += 1;
        let sql = bulk.statement(change);

        let outcome = self.execute(BULK, &sql);
        self.trace(format_args!("{change:?}: {outcome:?}"));
        self.storage().bulk.record(change, outcome);
        outcome
    }

    /// Inserts rows until the table has so many. Refused statements get smaller.
    pub(super) fn grow_bulk(&mut self, failure: &str, rows: u32) {
        let mut step = 32;
        self.insist(failure, |world| {
            let missing = rows.saturating_sub(world.storage().bulk.last_id());
            if missing > 0
                && world.change_bulk(Change::Insert(missing.min(step))) == Outcome::Refused
            {
                step = step.div_ceil(2);
            }
            world.storage().bulk.last_id() >= rows
        });
    }

    /// Changes one page of a small database, which does not grow by that.
    pub(super) fn commit_elsewhere(&mut self, failure: &str) {
        self.insist(failure, |world| {
            let sql = format!("PRAGMA user_version = {}", world.planned);
            world.execute(DATABASES[0], &sql) == Outcome::Committed
        });
    }

    pub(super) fn drop_bulk(&mut self) {
        self.insist("a database cannot be dropped", Self::try_drop);
        self.history.counts.drops += 1;

        let bulk = &mut self.storage().bulk;
        bulk.generation += 1;
        bulk.possible.clear();
    }

    /// Reads all rows on a replica that has caught up. Returns false if damage prevents that.
    pub(super) fn read_bulk(&mut self, server: usize) -> bool {
        let store = &self.servers[server].running().machine.store;
        let connection = open(store, (BULK, Access::ReadOnly)).expect("it only reads");
        let bulk = &self.storage().bulk;

        match read_rows(&connection, bulk.generation) {
            Ok(rows) => {
                let is_right = bulk.possible.contains(&rows);
                assert!(is_right, "server {server} serves wrong rows: {rows:?}");
                true
            }
            Err(error) => {
                self.trace(format_args!("server {server} cannot read: {error}"));
                self.history.expect_refusal(BULK, &error);
                false
            }
        }
    }

    /// Lets a local reader on each server read. A reader keeps its connection and its table for as
    /// long as it can. Its rows may be old, but its table must have had them.
    pub(super) fn read_bulk_locally(&mut self) {
        for server in self.replicas() {
            let newest = self.storage().bulk.generation;
            let store = &self.servers[server].running().machine.store;
            let (connection, generation) = match self.sessions[server].bulk_reader.take() {
                Some(reader) => reader,
                None => (
                    open(store, (BULK, Access::ReadOnly)).expect("it only reads"),
                    newest,
                ),
            };

            match read_rows(&connection, generation) {
                Ok(rows) => {
                    let read = (generation, rows);
                    let has_existed = self.storage().bulk.former.contains(&read);
                    assert!(has_existed, "server {server} invents rows: {read:?}");
                    self.sessions[server].bulk_reader = Some((connection, generation));
                }
                Err(Error::Dropped) => {}
                Err(Error::Sqlite(error)) if error.to_string().contains("no such table") => {}
                Err(error) => self.history.expect_refusal(BULK, &error),
            }
        }
    }

    fn execute(&mut self, database: &'static str, sql: &str) -> Outcome {
        let Some(leader) = self.leader() else {
            return Outcome::Failed;
        };
        let start = self.servers[leader].starts;
        if let Some(outcome) = self.attempt(leader, database, sql) {
            return outcome;
        }
        if !self.scenario.waits_for_room || self.servers[leader].starts != start {
            return Outcome::Refused;
        }

        // A statement cannot pause in this thread, so it runs again each time that the room grows.
        let mut known_room = self.room_of(leader);
        let outcome = self.wait_for_room(leader, |world| {
            // As on a real node, the end of the leadership does not end the wait.
            if world.leader() != Some(leader) {
                return None;
            }

            let room = world.room_of(leader);
            let has_grown = room.change_bytes > known_room.change_bytes
                || room.growth_bytes > known_room.growth_bytes;
            known_room = room;
            if !has_grown {
                return None;
            }
            world.attempt(leader, database, sql)
        });
        outcome.unwrap_or(Outcome::Refused)
    }

    /// Returns `None` if the disks lack room for the statement.
    fn attempt(&mut self, leader: usize, database: &'static str, sql: &str) -> Option<Outcome> {
        if self.refuses_writes(leader) {
            return Some(Outcome::Refused);
        }
        let machine = &self.servers[leader].running().machine;
        let Some(connection) = open(&machine.store, (database, Access::ReadWrite)) else {
            return Some(Outcome::Failed);
        };

        // A real transaction that is as large for its disk measures the disk while it grows.
        machine.host.space.measure();
        let executed = connection.sqlite().execute_batch(sql);
        let mut ending = connection.end_statement(executed.is_ok());
        if !self.await_decision(leader, || ending.poll()) {
            self.sessions[leader].orphans.push(ending);
            return Some(Outcome::Unknown);
        }

        let outcome = match (connection.wait(ending), executed) {
            (Ok(()), Ok(())) => Outcome::Committed,
            (Err(Error::LeadershipLost), _) => Outcome::Unknown,
            (Err(Error::NotLeader), _) => Outcome::Failed,
            (Ok(()), Err(error)) if error.sqlite_error_code() == Some(DatabaseBusy) => {
                Outcome::Failed
            }
            (Err(error), _) if is_refusal(&error) => {
                self.trace(format_args!("server {leader} refuses: {error:?}"));
                self.history.expect_refusal(database, &error);
                match error {
                    Error::LacksDiskSpace { .. } | Error::LacksRoomForDraft { .. } => return None,
                    _ => Outcome::Refused,
                }
            }
            unexpected => panic!("{sql}: {unexpected:?}"),
        };
        Some(outcome)
    }

    /// Returns true if the database is gone.
    fn try_drop(&mut self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let process = self.servers[leader].running();
        if process.upkeep.has_problem(Problem::refuses_drops) {
            return false;
        }

        let target = TargetDatabase {
            store: &process.machine.store,
            name: BULK,
            busy_timeout: Duration::ZERO,
            interrupt: &NoInterrupt,
        };
        match target.begin_drop() {
            Ok(entry) => self.await_decision(leader, || entry.is_decided()) && entry.wait().is_ok(),
            // An earlier attempt has succeeded.
            Err(Error::NoDatabase) => true,
            Err(Error::Busy | Error::NotLeader) => false,
            Err(error) => panic!("a drop has failed: {error}"),
        }
    }

    /// Returns false if the process ends first, or the time.
    fn await_decision(&mut self, leader: usize, mut is_decided: impl FnMut() -> bool) -> bool {
        let (start, deadline) = (self.servers[leader].starts, self.now + COMMIT_TIMEOUT);
        self.settle(leader);
        while !is_decided() && self.servers[leader].starts == start && self.now < deadline {
            // A large commit may just have published its next entry.
            self.settle(leader);
            self.run_for(POLL_INTERVAL);
        }
        self.servers[leader].starts == start && is_decided()
    }
}

fn table(generation: u32) -> String {
    format!("items_{generation}")
}

/// A row with a wrong filler gets the version 0, which no statement has.
fn read_rows(connection: &Connection, generation: u32) -> Result<Rows, Error> {
    let table = table(generation);
    let sql = format!("SELECT id, version * (filler = printf('%03000d', version)) FROM {table}");
    query(connection, |sqlite| {
        let mut statement = sqlite.prepare(&sql)?;
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        rows.collect()
    })
}
