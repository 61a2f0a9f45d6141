//! Clients that read at the level `fresh`, on any node, alone or as the first of a transaction.
//!
//! A read takes the steps of [`crate::session::fresh`], whose waits are events here. Each read must
//! see what any client on any machine has written or seen before the read has arrived.

use std::sync::mpsc;
use std::time::Duration;

use dqlite_raft::Confirmation;
use dqlite_store::{Access, Connection, Doubts, Trial, rusqlite};

use super::clients::{last_row, open, query};
use super::history::DATABASES;
use super::scenario::{Load, SERVERS, pick};
use super::{Event, Phase, Step, World};

const MAX_PAUSE: Duration = Duration::from_millis(60);
/// The same in a run about permits.
const SHORT_PAUSE: Duration = Duration::from_millis(12);

/// A query outside a transaction, or the first one of a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreshRead {
    database: usize,
    query: Query,
    is_in_transaction: bool,
    /// The read must see this row.
    least_row: i64,
    /// The read must see this many views.
    least_views: i64,
}

/// Each append changes the page that the first three read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Query {
    /// Each append changes the result.
    LastRow,
    /// Most appends leave the result as it is.
    Tens,
    /// Each second append brings the result back.
    Parity,
    /// Only a change of the first page changes the result.
    Views,
}

/// Whether a read has needed raft's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Served {
    Alone,
    WithRaft,
}

/// The fresh sessions of one process.
#[derive(Default)]
pub(super) struct FreshSessions {
    connections: [Option<Connection>; DATABASES.len()],
    /// The reads that wait for raft.
    waiting: Vec<(FreshRead, mpsc::Receiver<bool>)>,
    /// True once a read was confirmed after the faults.
    has_recovered: bool,
}

impl Query {
    fn run(self, sqlite: &rusqlite::Connection) -> rusqlite::Result<i64> {
        let sql = match self {
            Self::LastRow => "SELECT coalesce(max(number), 0) FROM log",
            Self::Tens => "SELECT coalesce(max(number), 0) / 10 FROM log",
            Self::Parity => "SELECT coalesce(max(number), 0) % 2 FROM log",
            Self::Views => "SELECT count(*) - 1 FROM sqlite_schema",
        };
        sqlite.query_row(sql, [], |row| row.get(0))
    }
}

impl FreshRead {
    /// Returns true if a node with this last row may give this result.
    ///
    /// A node may lack a row that the read must see, as long as that row leaves the result alone.
    fn allows(&self, result: i64, own_row: i64) -> bool {
        let row = own_row.max(self.least_row);
        match self.query {
            Query::LastRow => result == row,
            Query::Tens => result == row / 10,
            Query::Parity => result == row % 2,
            Query::Views => result >= self.least_views,
        }
    }
}

impl World {
    pub(super) fn begin_fresh_read(&mut self) {
        if self.phase == Phase::Quiet {
            return;
        }
        let is_frequent = self.scenario.load == Load::ForPermits;
        let pause = self.draw_time(if is_frequent { SHORT_PAUSE } else { MAX_PAUSE });
        self.plan(pause, Event::FreshRead);

        let server = pick(
            &mut self.random,
            &std::array::from_fn::<_, SERVERS, _>(|it| it),
        );
        let database = pick(&mut self.random, &[0, 1]);
        if self.servers[server].process.is_none() || !self.history.tables[database].exists {
            return;
        }

        let mut read = FreshRead {
            database,
            query: Query::LastRow,
            is_in_transaction: self.random.u8(..4) == 0,
            least_row: 0,
            least_views: 0,
        };
        if !read.is_in_transaction {
            let queries = [Query::LastRow, Query::Tens, Query::Parity, Query::Views];
            read.query = pick(&mut self.random, &queries);
        }
        self.plan_step(Duration::ZERO, server, Step::FreshRead(read));
    }

    /// Begins a read. It is dropped where a real session would refuse.
    pub(super) fn serve_fresh(&mut self, server: usize, mut read: FreshRead) -> Served {
        if self.phase == Phase::Quiet {
            return Served::Alone;
        }
        read.least_row = self.binding_row(read.database);
        read.least_views = self.history.tables[read.database].views;

        let arrived = self.servers[server].clock(self.now);
        let raft = &self.servers[server].running().raft;
        let status = raft.status();
        if !status.is_elected() {
            raft.want_permit();
        }
        let Some(permit) = status.permit_at(arrived) else {
            self.ask_raft(server, read, arrived, None);
            return Served::WithRaft;
        };

        self.history.counts.permitted_reads += 1;
        let connection = self.fresh_connection(server, read.database);
        let enough = match connection.doubts(status.applied, permit.received) {
            Doubts::None => {
                self.read_confirmed(server, read);
                return Served::Alone;
            }
            Doubts::Trial(trial) if self.try_fresh(server, read, &trial) => return Served::Alone,
            Doubts::Trial(trial) => trial.last_index(),
            Doubts::Wait(index) => index,
        };

        self.history.counts.doubtful_reads += 1;
        self.ask_raft(server, read, arrived, Some(enough));
        Served::WithRaft
    }

    /// Ends the reads for which raft has decided.
    pub(super) fn answer_fresh_reads(&mut self, server: usize) {
        for (read, answer) in std::mem::take(&mut self.fresh_sessions[server].waiting) {
            let waiting = &mut self.fresh_sessions[server].waiting;
            match answer.try_recv() {
                Ok(true) => self.read_confirmed(server, read),
                Err(mpsc::TryRecvError::Empty) => waiting.push((read, answer)),
                Ok(false) | Err(_) => self.history.counts.fresh_refusals += 1,
            }
        }
    }

    /// Returns true if each member with data has confirmed a read since the faults have ended.
    pub(super) fn has_fresh_reads_everywhere(&self) -> bool {
        let mut servers = self.servers.iter().zip(&self.fresh_sessions);
        servers.all(|(server, sessions)| !self.holds_data(server) || sessions.has_recovered)
    }

    fn ask_raft(&mut self, server: usize, read: FreshRead, arrived: Duration, enough: Option<u64>) {
        let answer = self.confirm_by_raft(server, arrived, enough);
        let waiting = &mut self.fresh_sessions[server].waiting;
        waiting.push((read, answer));
    }

    /// Asks whether a server has all that a read must see. The answer may come later.
    pub(super) fn confirm_by_raft(
        &mut self,
        server: usize,
        arrived: Duration,
        enough: Option<u64>,
    ) -> mpsc::Receiver<bool> {
        let (done, answer) = mpsc::channel();
        let reader = move |is_confirmed| {
            // The process may have ended.
            let _ = done.send(is_confirmed);
        };

        let raft = &self.servers[server].running().raft;
        if raft.status().is_elected() {
            reader(raft.use_lease(arrived));
        } else {
            let done = move |it| reader(it == Confirmation::Confirmed);
            raft.confirm_read(enough, Box::new(done));
        }
        answer
    }

    /// Returns true if the trial has answered the read.
    fn try_fresh(&mut self, server: usize, read: FreshRead, trial: &Trial) -> bool {
        if read.is_in_transaction {
            return false;
        }

        let connection = self.fresh_connection(server, read.database);
        let run = || read.query.run(connection.sqlite()).ok();
        let Some(result) = connection.try_query(trial, run) else {
            return false;
        };

        self.history.counts.tried_reads += 1;
        self.check_fresh(server, read, result);
        true
    }

    fn read_confirmed(&mut self, server: usize, read: FreshRead) {
        self.fresh_sessions[server].has_recovered = self.phase == Phase::Recovery;

        // With wrong clocks, the node may not even have the table yet.
        if !self.scenario.has_good_clocks() {
            return;
        }

        let connection = self.fresh_connection(server, read.database);
        let result = match query(connection, |sqlite| read.query.run(sqlite)) {
            Ok(result) => result,
            Err(error) => {
                return self
                    .history
                    .expect_refusal(DATABASES[read.database], &error);
            }
        };
        self.check_fresh(server, read, result);
    }

    fn check_fresh(&mut self, server: usize, read: FreshRead, result: i64) {
        if !self.scenario.has_good_clocks() {
            return;
        }

        // The connection of a trial must show the applied state again, and nothing of a preview.
        let row = match last_row(self.fresh_connection(server, read.database)) {
            Ok(row) => row,
            Err(error) => {
                return self
                    .history
                    .expect_refusal(DATABASES[read.database], &error);
            }
        };
        let own_row = row.map_or(0, |(number, _)| number);
        assert!(
            read.allows(result, own_row),
            "server {server} with row {own_row} answers {read:?} with {result}"
        );

        if let Some(row) = row {
            self.history.tables[read.database].record_row(row);
        }
        self.history.counts.fresh_reads += 1;
        self.record_position(server);
    }

    fn fresh_connection(&mut self, server: usize, database: usize) -> &Connection {
        let store = &self.servers[server].running().machine.store;
        let connect = || open(store, (DATABASES[database], Access::Fresh)).expect("it only reads");
        self.fresh_sessions[server].connections[database].get_or_insert_with(connect)
    }

    /// The last row that a read must see if it begins now: no read may go back in time.
    fn binding_row(&self, database: usize) -> i64 {
        self.history.tables[database].newest()
    }
}
