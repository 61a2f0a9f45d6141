//! Clients that read at the level `fresh`, on any node, in scopes of a few reads.

use std::sync::mpsc;
use std::time::Duration;

use dqlite_raft::Confirmation;
use dqlite_store::{Access, Connection};

use super::clients::{last_row, open};
use super::history::DATABASES;
use super::scenario::{SERVERS, pick};
use super::{Event, Phase, Step, World};
use crate::session::fresh::Scope;

const MAX_PAUSE: Duration = Duration::from_millis(60);
/// Two of these pauses are longer than a scope may keep an answer, even on a slow clock.
const READ_INTERVAL: Duration = Duration::from_millis(55);

/// The next read of a scope.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreshRead {
    database: usize,
    scope: Scope,
    reads_left: u8,
    /// The read must see this row.
    least_row: i64,
    /// The newest row at the time of the last read. The read after this one must see that row.
    next_least_row: i64,
}

/// The fresh sessions of one process.
#[derive(Default)]
pub(super) struct FreshSessions {
    connections: [Option<Connection>; DATABASES.len()],
    /// The reads that wait for raft, each with its arrival on the clock of the server.
    waiting: Vec<(FreshRead, Duration, mpsc::Receiver<bool>)>,
    /// True once a read was confirmed after the faults.
    has_recovered: bool,
}

impl World {
    pub(super) fn begin_fresh_scope(&mut self) {
        if self.phase == Phase::Quiet {
            return;
        }
        let pause = self.draw_time(MAX_PAUSE);
        self.plan(pause, Event::FreshScope);

        let server = pick(
            &mut self.random,
            &std::array::from_fn::<_, SERVERS, _>(|it| it),
        );
        let database = pick(&mut self.random, &[0, 1]);
        if self.servers[server].process.is_none() || !self.history.tables[database].exists {
            return;
        }

        let acknowledged = self.binding_row(database);
        let read = FreshRead {
            database,
            scope: pick(&mut self.random, &[Scope::Closed, Scope::Open]),
            reads_left: pick(&mut self.random, &[1, 1, 5]),
            least_row: acknowledged,
            next_least_row: acknowledged,
        };
        self.plan_step(Duration::ZERO, server, Step::FreshRead(read));
    }

    /// Begins a read. It is dropped where a real session would refuse.
    pub(super) fn serve_fresh(&mut self, server: usize, mut read: FreshRead) {
        if self.phase == Phase::Quiet {
            return;
        }
        if read.scope == Scope::Closed {
            read.least_row = read.least_row.max(self.binding_row(read.database));
        }

        let arrived = self.servers[server].clock(self.now);
        if !read.scope.must_ask(arrived) {
            return self.read_fresh(server, read);
        }

        let (done, answer) = mpsc::channel();
        let reader = move |is_confirmed| {
            // The process may have ended.
            let _ = done.send(is_confirmed);
        };
        let raft = &self.servers[server].running().raft;
        if raft.status().is_elected() {
            reader(raft.use_lease(arrived));
        } else {
            raft.confirm_read(Box::new(move |it| reader(it == Confirmation::Confirmed)));
        }
        let waiting = &mut self.fresh_sessions[server].waiting;
        waiting.push((read, arrived, answer));
    }

    /// Ends the reads for which raft has decided.
    pub(super) fn answer_fresh_reads(&mut self, server: usize) {
        for (mut read, arrived, answer) in std::mem::take(&mut self.fresh_sessions[server].waiting)
        {
            let sessions = &mut self.fresh_sessions[server];
            match answer.try_recv() {
                Ok(true) => {
                    sessions.has_recovered = self.phase == Phase::Recovery;
                    read.scope = read.scope.after_answer(arrived);
                    self.read_fresh(server, read);
                }
                Err(mpsc::TryRecvError::Empty) => sessions.waiting.push((read, arrived, answer)),
                Ok(false) | Err(_) => self.history.counts.fresh_refusals += 1,
            }
        }
    }

    fn read_fresh(&mut self, server: usize, mut read: FreshRead) {
        let name = DATABASES[read.database];
        let store = &self.servers[server].running().machine.store;
        let connection = self.fresh_sessions[server].connections[read.database]
            .get_or_insert_with(|| open(store, (name, Access::Fresh)).expect("it only reads"));

        // With wrong clocks, the node may not even have the table yet.
        if !self.scenario.has_good_clocks() {
            return;
        }
        let row = match last_row(connection) {
            Ok(row) => row,
            Err(error) => return self.history.expect_refusal(name, &error),
        };

        let number = row.map_or(0, |(number, _)| number);
        assert!(
            number >= read.least_row,
            "server {server} answers {read:?} with the older row {number}"
        );
        if let Some(row) = row {
            self.history.tables[read.database].record_row(row);
        }
        self.history.counts.fresh_reads += 1;
        self.record_position(server);

        read.reads_left -= 1;
        if read.reads_left > 0 {
            read.least_row = number.max(read.next_least_row);
            read.next_least_row = self.binding_row(read.database);
            self.plan_step(READ_INTERVAL, server, Step::FreshRead(read));
        }
    }

    /// The last row that a scope must see if it begins now: no read may go back in time.
    fn binding_row(&self, database: usize) -> i64 {
        self.history.tables[database].newest()
    }

    /// Returns true if each member with data has confirmed a read since the faults have ended.
    pub(super) fn has_fresh_reads_everywhere(&self) -> bool {
        let mut servers = self.servers.iter().zip(&self.fresh_sessions);
        servers.all(|(server, sessions)| !self.holds_data(server) || sessions.has_recovered)
    }
}
