//! Short runs with transactions whose write lock yields, among the usual [`faults`](super::faults).
//!
//! Each transaction reads the last row of a table several times, and may then append the next row.
//! A waiter would take a yielding lock by the real clock. So no transaction waits here: it makes
//! the holder yield, or tries again later. Now and then, a [`parking`](super::parking) one runs.
//!
//! | a transaction | must |
//! |---|---|
//! | reads again, also after it has yielded or its write has failed | get the same row |
//! | appends a row | get the number after the one that it has read |
//! | writes with the lock that it has begun with | have no conflict |
//! | ends without an error | have read a row that is never lost |

use std::time::Duration;

use dqlite_store::rusqlite::{self, ErrorCode};
use dqlite_store::{Access, Connection, PendingCommit};

use super::clients::{APPEND, CREATE, all_rows, open};
use super::history::{History, Row};
use super::parking::{Parked, last_row};
use super::scenario::{SERVERS, Versions, pick};
use super::{Event, Phase, Step, World};

const DATABASE: &str = "yielding";
const FAULTS_DURATION: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_millis(4);
const MAX_TRANSACTIONS: usize = 4;
/// A write that changes no result of the others, but a page that they have read.
const TOUCH: &str = "UPDATE log SET filler = ?1 WHERE number = (SELECT max(number) FROM log)";

/// The transactions of one process.
#[derive(Default)]
pub(super) struct Transactions {
    open: Vec<Transaction>,
    parked: Vec<Parked>,
    ending: Vec<(Transaction, PendingCommit)>,
}

struct Transaction {
    connection: Connection,
    has_yielded: bool,
    /// The last row of the table, after the first query.
    read: Option<Row>,
    written: Option<Row>,
}

pub(super) fn run(seed: u64, is_traced: bool) -> History {
    // Multiples of 8 have neither applications nor large transactions.
    let mut world = World::new(seed * 8, Versions::of_seed(seed), is_traced);
    world.form_cluster();
    world.plan(Duration::ZERO, Event::Yielding);
    world.run_until("the table is missing", |it| it.history.yielding.exists);

    world.begin_faults();
    world.run_for(FAULTS_DURATION);
    world.end_faults();

    world.history.expect_new_writes();
    world.run_until("the cluster has not recovered", World::is_complete);
    world.phase = Phase::Quiet;
    world.finish()
}

impl World {
    pub(super) fn plan_yielding_step(&mut self) {
        if self.phase == Phase::Quiet {
            return;
        }
        let pause = self.draw_time(MAX_PAUSE);
        self.plan(pause, Event::Yielding);

        // A transaction that has only read goes on after the end of its leadership.
        let is_busy = |server: &usize| {
            let all = &self.yielding[*server];
            let count = all.open.len() + all.parked.len() + all.ending.len();
            self.servers[*server].status().is_elected() || count > 0
        };
        let servers: Vec<usize> = (0..SERVERS).filter(is_busy).collect();
        if !servers.is_empty() {
            let server = pick(&mut self.random, &servers);
            self.plan_step(Duration::ZERO, server, Step::Yielding);
        }
    }

    /// Begins a transaction, or runs the next statement of one.
    pub(super) fn step_yielding(&mut self, server: usize) {
        self.end_decided_transactions(server);

        // No transaction with the whole lock begins beside a parked one, so those end soon.
        let has_parked = !self.yielding[server].parked.is_empty();
        if self.random.u8(..16) < if has_parked { 12 } else { 1 } {
            return self.step_parking(server);
        }

        let open = &mut self.yielding[server].open;
        let number = self.random.usize(..MAX_TRANSACTIONS);
        if number >= open.len() {
            return self.begin_yielding(server);
        }

        let mut transaction = open.swap_remove(number);
        let has_read = transaction.read.is_some();
        match self.random.u8(..8) {
            0..3 if has_read && !self.refuses_writes(server) => self.write(server, transaction),
            3 if has_read => self.end(server, transaction, "COMMIT"),
            _ => {
                let has_succeeded = transaction.read().is_ok();
                let connection = &transaction.connection;
                let mut ending = connection.end_statement(has_succeeded);
                assert!(ending.poll(), "a query waits for a commit in flight");
                if connection.wait(ending).is_ok() && has_succeeded {
                    self.yielding[server].open.push(transaction);
                }
            }
        }
    }

    pub(super) fn check_yielding_rows(&self, store: &dqlite_store::Store) {
        if self.history.yielding.exists {
            let rows = all_rows(store, DATABASE).expect("a replica can be read");
            self.history.yielding.check(&rows);
        }
    }

    fn begin_yielding(&mut self, server: usize) {
        // A member with one entry in each message would never catch up with these writes.
        if self.phase == Phase::Recovery {
            return;
        }

        let open_ones = &self.yielding[server].open;
        let is_held = open_ones.iter().any(|it| !it.has_yielded);
        if is_held && self.random.u8(..4) > 0 {
            return;
        }

        self.make_holder_yield(server);
        let store = &self.servers[server].running().machine.store;
        let Some(connection) = open(store, (DATABASE, Access::ReadWrite)) else {
            return;
        };
        if connection.lock_yielding().is_err() {
            return;
        }
        connection.sqlite().execute_batch("BEGIN").expect("no I/O");
        if connection.finish_statement(true).is_err() {
            return;
        }

        let transaction = Transaction {
            connection,
            has_yielded: false,
            read: None,
            written: None,
        };
        if self.history.yielding.exists {
            return self.yielding[server].open.push(transaction);
        }
        let create = format!("{CREATE}; INSERT OR IGNORE INTO log VALUES (1, 0, 0); COMMIT");
        self.end(server, transaction, &create);
    }

    /// Begins a transaction that locks a row, or ends one.
    fn step_parking(&mut self, server: usize) {
        self.make_holder_yield(server);

        let parked = &mut self.yielding[server].parked;
        let number = self.random.usize(..=MAX_TRANSACTIONS / 2);
        if number < parked.len() {
            if let Some(ended) = parked.swap_remove(number).commit() {
                let ending = ended.connection.end_statement(true);
                let transaction = Transaction {
                    connection: ended.connection,
                    has_yielded: true,
                    read: ended.read,
                    written: ended.written,
                };
                self.yielding[server].ending.push((transaction, ending));
            }
            return;
        }

        if self.phase == Phase::Recovery || !self.history.yielding.exists {
            return;
        }
        self.planned += 1;
        let writes = self.random.bool() && !self.refuses_writes(server);
        let (name, value) = (self.planned, writes.then_some(self.planned.cast_signed()));
        let store = &self.servers[server].running().machine.store;
        if let Some(connection) = open(store, (DATABASE, Access::ReadWrite)) {
            let begun = Parked::begin(connection, name, value);
            self.yielding[server].parked.extend(begun);
        }
    }

    fn make_holder_yield(&mut self, server: usize) {
        for other in &mut self.yielding[server].open {
            other.connection.yield_lock();
            other.has_yielded = true;
        }
    }

    /// Runs the first write as a session does, and ends the transaction.
    fn write(&mut self, server: usize, mut transaction: Transaction) {
        if transaction.has_yielded {
            self.make_holder_yield(server);
        }
        let sql = if self.random.bool() { APPEND } else { TOUCH };
        self.planned += 1;
        let value = self.planned.cast_signed();
        let (connection, read) = (&transaction.connection, transaction.read);
        let write = || connection.sqlite().execute(sql, [value]);

        let mut written = write();
        if written.as_ref().is_err_and(is_outdated) {
            // The end of a leadership takes the tip back.
            let has_lost_lock = transaction.has_yielded || connection.has_lost_leadership();
            assert!(has_lost_lock, "the holder of the lock has a conflict");

            let is_unchanged = || last_row(connection).is_ok_and(|row| row == read);
            let upgraded = connection.upgrade(&["BEGIN".into()], Some(is_unchanged));
            if upgraded.is_ok() {
                written = write();
                self.history.counts.upgrades += 1;
            } else {
                self.history.counts.conflicts += 1;
            }
        }
        if written.is_err() {
            let _ = transaction.read();
            return self.end(server, transaction, "ROLLBACK");
        }

        if sql == APPEND {
            let number = connection.sqlite().last_insert_rowid();
            let after_read = read.map(|(number, _)| number + 1);
            assert_eq!(Some(number), after_read, "a write follows changed reads");
            transaction.written = Some((number, value));
        }
        self.end(server, transaction, "COMMIT");
    }

    fn end(&mut self, server: usize, transaction: Transaction, sql: &str) {
        // After a failure, closing the connection rolls back.
        if transaction.connection.sqlite().execute_batch(sql).is_ok() {
            let ending = transaction.connection.end_statement(true);
            let transactions = &mut self.yielding[server];
            transactions.ending.push((transaction, ending));
        }
    }

    fn end_decided_transactions(&mut self, server: usize) {
        let ending = &mut self.yielding[server].ending;
        let table = &mut self.history.yielding;
        for (transaction, ending) in ending.extract_if(.., |(_, ending)| ending.poll()) {
            if transaction.connection.wait(ending).is_ok() {
                table.exists = true;
                for row in [transaction.read, transaction.written]
                    .into_iter()
                    .flatten()
                {
                    table.record_row(row);
                }
            }
        }
    }
}

impl Transaction {
    fn read(&mut self) -> rusqlite::Result<()> {
        let row = last_row(&self.connection)?;
        assert!(row.is_some(), "the first row is lost");
        assert!(
            self.read.is_none() || self.read == row,
            "a transaction sees two states"
        );
        self.read = row;
        Ok(())
    }
}

fn is_outdated(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
}
