//! Clients that write, and read at all consistency levels but [`fresh`](super::fresh).

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::task::Waker;
use std::time::Duration;

use dqlite_proto::Role;
use dqlite_store::rusqlite::{self, OptionalExtension as _};
use dqlite_store::{Access, Connection, Error, Interrupt, PendingCommit, Store};

use super::history::{DATABASES, Row};
use super::scenario::{Load, SERVERS, pick};
use super::{Event, Phase, Step, World};

const MAX_PAUSE: Duration = Duration::from_millis(30);
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS log (number INTEGER PRIMARY KEY, value, filler)";
pub(super) const APPEND: &str = "INSERT INTO log (value, filler) VALUES (?1, zeroblob(?1 % 200))";
pub(super) const LAST_ROW: &str = "SELECT number, value FROM log ORDER BY number DESC LIMIT 1";

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    database: usize,
    operation: Operation,
    /// A read must see this row.
    least_row: i64,
    /// Since when it waits for the lease, on the clock of its server.
    arrived: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Create,
    Append(i64),
    /// Changes only the schema.
    CreateView(u64),
    LeaderRead,
    LinearizableRead,
    /// A read at level `local`, by a client that knows this position in the log.
    LocalRead(u64),
}

/// The sessions of one process.
#[derive(Default)]
pub(super) struct Sessions {
    /// With the last row that each has read, if that was its last statement.
    idle: Vec<((&'static str, Access), Connection, Option<i64>)>,
    waiting: Vec<(Request, Connection, Wait)>,
    /// A local reader of the large database, and the generation of the table that it knows.
    pub(super) bulk_reader: Option<(Connection, u32)>,
    /// The commits whose clients have given up.
    pub(super) orphans: Vec<PendingCommit>,
}

impl Sessions {
    /// Lets the large commits publish their next entries.
    pub(super) fn continue_commits(&mut self) {
        for (_, _, wait) in &mut self.waiting {
            if let Wait::Commit(ending, _) = wait {
                ending.poll();
            }
        }
        self.orphans.retain_mut(|ending| !ending.poll());
    }
}

enum Wait {
    /// For the commit of a statement, with the number of its row if it has succeeded.
    Commit(PendingCommit, rusqlite::Result<i64>),
    Barrier(mpsc::Receiver<Result<(), dqlite_raft::Error>>),
}

pub(super) struct NoInterrupt;

impl Interrupt for NoInterrupt {
    fn is_requested(&self) -> bool {
        false
    }
}

impl World {
    pub(super) fn send_request(&mut self) {
        if self.phase == Phase::Quiet {
            return;
        }
        let pause = self.draw_time(MAX_PAUSE).mul_f64(self.random.f64() * 2.0);
        self.plan(pause, Event::Request);
        if self.scenario.splits_messages
            && self.phase != Phase::Faults
            && self.history.has_new_writes()
        {
            return;
        }
        if let Some(storage) = &self.storage
            && self.random.f64() >= storage.request_share
        {
            return;
        }
        let request = self.draw_request();
        // A client may also find a leader that was replaced and does not know it.
        let is_local = matches!(request.operation, Operation::LocalRead(_));
        let serves = |server: &usize| {
            let server = &self.servers[*server];
            server.status().is_elected() || (is_local && server.process.is_some())
        };
        let servers: Vec<usize> = (0..SERVERS).filter(serves).collect();
        if !servers.is_empty() {
            let server = pick(&mut self.random, &servers);
            self.plan_step(Duration::ZERO, server, Step::Serve(request));
        }
    }

    fn draw_request(&mut self) -> Request {
        let database = pick(&mut self.random, &[0, 1]);
        let table = &self.history.tables[database];
        let (operation, least_row) = match self.random.u8(..8) {
            _ if !table.exists => (Operation::Create, 0),
            3 if self.scenario.load == Load::ForPermits && self.random.u8(..3) == 0 => {
                (Operation::CreateView(self.planned), 0)
            }
            3..6 if self.scenario.load == Load::ForPermits => {
                (Operation::Append(self.planned.cast_signed()), 0)
            }
            0..3 => (Operation::Append(self.planned.cast_signed()), 0),
            3..6 if self.scenario.has_good_clocks() => (Operation::LeaderRead, table.acknowledged),
            3..6 => (Operation::LeaderRead, 0),
            6 => (Operation::LinearizableRead, table.newest()),
            _ => (Operation::LocalRead(self.history.position), table.newest()),
        };
        Request {
            database,
            operation,
            least_row,
            arrived: None,
        }
    }

    /// Begins a request. It is dropped where a real session would refuse, or wait for a position.
    pub(super) fn serve(&mut self, server: usize, request: Request) {
        let status = self.servers[server].status();
        if let Operation::LocalRead(_) = request.operation {
            self.check_watches(server, request);
        }
        let may_begin = match request.operation {
            Operation::LocalRead(position) => status.has_applied(position),
            Operation::LinearizableRead => true,
            Operation::LeaderRead => self.confirm_lease(server, request),
            _ => self.confirm_lease(server, request) && !self.refuses_writes(server),
        };
        let Some(connection) = may_begin.then(|| self.connect(server, request)).flatten() else {
            return;
        };
        let wait = match request.operation {
            Operation::Create => write(&connection, CREATE, []),
            Operation::Append(value) => write(&connection, APPEND, [value]),
            Operation::CreateView(number) => write(
                &connection,
                &format!("CREATE VIEW v{number} AS SELECT 1"),
                [],
            ),
            Operation::LinearizableRead => {
                let (done, result) = mpsc::channel();
                let raft = &self.servers[server].running().raft;
                raft.barrier(Box::new(move |confirmed| drop(done.send(confirmed))));
                Wait::Barrier(result)
            }
            _ => return self.read(server, request, connection),
        };
        let waiting = &mut self.sessions[server].waiting;
        waiting.push((request, connection, wait));
    }

    /// Returns true if the lease covers the request. Otherwise a leader serves the request later.
    fn confirm_lease(&mut self, server: usize, mut request: Request) -> bool {
        if self.phase == Phase::Quiet {
            return false;
        }
        let arrived = *request
            .arrived
            .get_or_insert(self.servers[server].clock(self.now));
        let raft = &self.servers[server].running().raft;
        let is_covered = raft.use_lease(arrived);
        if !is_covered && raft.status().is_elected() {
            self.plan_step(LEASE_POLL_INTERVAL, server, Step::Serve(request));
        }
        is_covered
    }

    /// Ends the requests for which raft has decided.
    pub(super) fn answer_clients(&mut self, server: usize) {
        for (request, connection, mut wait) in std::mem::take(&mut self.sessions[server].waiting) {
            let is_decided = match &mut wait {
                Wait::Commit(ending, _) => ending.poll(),
                Wait::Barrier(_) => false,
            };
            match wait {
                Wait::Commit(ending, number) if is_decided => {
                    let result = connection.wait(ending).map(|()| written_row(number));
                    self.record_write(server, request, &result);
                    self.release(server, request, connection, None);
                }
                Wait::Barrier(ref result) if let Ok(confirmed) = result.try_recv() => {
                    if confirmed.is_ok() && !connection.has_lost_leadership() {
                        self.read(server, request, connection);
                    }
                }
                wait => self.sessions[server]
                    .waiting
                    .push((request, connection, wait)),
            }
        }
    }

    fn record_write(
        &mut self,
        server: usize,
        request: Request,
        result: &Result<Option<i64>, Error>,
    ) {
        let table = &mut self.history.tables[request.database];
        match (request.operation, result) {
            (Operation::Append(value), Ok(Some(number))) => table.record_write((*number, value)),
            (Operation::Append(value), Ok(None) | Err(Error::NotLeader)) => {
                return table.record_refusal(value);
            }
            (Operation::Append(value), Err(error)) if is_refusal(error) => {
                table.record_refusal(value);
                let database = DATABASES[request.database];
                return self.history.expect_refusal(database, error);
            }
            (Operation::Create, Ok(Some(_))) => table.exists = true,
            (Operation::CreateView(_), Ok(Some(_))) => table.views += 1,
            _ => return,
        }
        self.history.counts.writes += 1;
        self.record_position(server);
        let members = self.servers[server].members();
        let voters = members.iter().filter(|it| it.role == Role::Voter).count();
        let needs_copy = self.phase != Phase::Forming && self.scenario.members >= 3;
        assert!(
            voters >= 2 || !needs_copy,
            "a write has only one copy: {members:?}"
        );
    }

    fn read(&mut self, server: usize, request: Request, connection: Connection) {
        let row = match last_row(&connection) {
            Ok(row) => row,
            Err(error) => {
                let database = DATABASES[request.database];
                return self.history.expect_refusal(database, &error);
            }
        };
        let number = row.map_or(0, |(number, _)| number);
        assert!(
            number >= request.least_row,
            "server {server} answers {request:?} with the older row {number}"
        );
        if let Some(row) = row {
            self.history.tables[request.database].record_row(row);
        }
        self.history.counts.reads += 1;
        self.record_position(server);
        self.release(server, request, connection, Some(number));
    }

    /// Checks that no idle session would wait for a commit although its result has changed.
    fn check_watches(&self, server: usize, request: Request) {
        let Some(process) = &self.servers[server].process else {
            return;
        };
        process.raft.want_commits();
        let idle = self.sessions[server].idle.iter();
        for (_, connection, number) in idle.filter(|(key, ..)| *key == request.key()) {
            if number.is_some() && connection.watch(Waker::noop().clone()).is_some() {
                let other = open(&process.machine.store, request.key()).expect("it only reads");
                let newest = match last_row(&other) {
                    Ok(row) => row.map_or(0, |(number, _)| number),
                    Err(error) => return self.history.expect_damage(request.key().0, &error),
                };
                assert_eq!(*number, Some(newest), "a watch on {server} misses a commit");
            }
        }
    }

    pub(super) fn record_position(&mut self, server: usize) {
        let committed = self.servers[server].status().committed;
        self.history.position = self.history.position.max(committed);
    }

    fn connect(&mut self, server: usize, request: Request) -> Option<Connection> {
        let (idle, key) = (&mut self.sessions[server].idle, request.key());
        idle.retain(|(_, connection, _)| !connection.has_lost_leadership());
        match idle.iter().position(|(it, ..)| *it == key) {
            Some(found) => Some(idle.swap_remove(found).1),
            None => open(&self.servers[server].running().machine.store, key),
        }
    }

    fn release(
        &mut self,
        server: usize,
        request: Request,
        connection: Connection,
        row: Option<i64>,
    ) {
        self.sessions[server]
            .idle
            .push((request.key(), connection, row));
    }

    /// Returns true if a replica has a database that no client sees.
    pub(super) fn has_draft(&self) -> bool {
        let holders = self.servers.iter().filter(|it| self.holds_data(it));
        holders.flat_map(|it| &it.process).any(|process| {
            let store = &process.machine.store;
            let visible_bytes: u64 = store.stored_sizes().iter().map(|(_, bytes)| bytes).sum();
            store.bytes() != visible_bytes
        })
    }

    /// Checks the rows of each replica.
    pub(super) fn check_replicas(&self) {
        let holders = self.servers.iter().filter(|it| self.holds_data(it));
        for store in holders
            .flat_map(|it| &it.process)
            .map(|it| &it.machine.store)
        {
            super::pages::assert_intact(&store.snapshot(), "a replica");
            for (database, table) in DATABASES.into_iter().zip(&self.history.tables) {
                table.check(&all_rows(store, database).expect("a replica can be read"));
            }
            self.check_yielding_rows(store);
        }
    }
}

impl Request {
    /// Requests with the same key can use the same connection.
    const fn key(self) -> (&'static str, Access) {
        match self.operation {
            Operation::LocalRead(_) => (DATABASES[self.database], Access::ReadOnly),
            _ => (DATABASES[self.database], Access::ReadWrite),
        }
    }
}

/// `None` if the access needs a leader, and this node is none.
pub(super) fn open(store: &Store, (name, access): (&str, Access)) -> Option<Connection> {
    match Connection::open(store, name, access, Duration::ZERO, Arc::new(NoInterrupt)) {
        Err(Error::NotLeader) => None,
        opened => Some(opened.expect("a database opens")),
    }
}

/// Returns true if a full or failing disk, or damage, has ended the statement before its commit.
pub(super) const fn is_refusal(error: &Error) -> bool {
    matches!(
        error,
        Error::LacksDiskSpace { .. }
            | Error::LacksRoomForDraft { .. }
            | Error::Damaged(_)
            | Error::Spill(_)
    )
}

fn write(connection: &Connection, sql: &str, values: impl rusqlite::Params) -> Wait {
    let sqlite = connection.sqlite();
    let executed = sqlite.execute(sql, values);
    let number = executed.map(|_| sqlite.last_insert_rowid());
    Wait::Commit(connection.end_statement(number.is_ok()), number)
}

/// The row of a statement that the store has not refused; `None` if another writer had the lock.
fn written_row(number: rusqlite::Result<i64>) -> Option<i64> {
    match number {
        Ok(number) => Some(number),
        Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseBusy) => None,
        Err(error) => panic!("a write has failed: {error}"),
    }
}

pub(super) fn query<T>(
    connection: &Connection,
    read: impl Fn(&rusqlite::Connection) -> rusqlite::Result<T>,
) -> Result<T, Error> {
    let attempt = || {
        let result = read(connection.sqlite());
        let mut ending = connection.end_statement(result.is_ok());
        assert!(ending.poll(), "a read has seen uncommitted pages");
        connection.wait(ending).map(|()| result)
    };

    // As in a session, the first read after an installed snapshot is repeated.
    let ended = match attempt() {
        Err(Error::SchemaForgotten) => attempt(),
        ended => ended,
    };
    Ok(ended??)
}

pub(super) fn all_rows(store: &Store, database: &str) -> Result<BTreeMap<i64, i64>, Error> {
    let connection = open(store, (database, Access::ReadOnly)).expect("it only reads");
    query(&connection, |sqlite| {
        let mut statement = sqlite.prepare("SELECT number, value FROM log")?;
        statement.query_map([], as_row)?.collect()
    })
}

pub(super) fn last_row(connection: &Connection) -> Result<Option<Row>, Error> {
    query(connection, |sqlite| {
        sqlite.query_row(LAST_ROW, [], as_row).optional()
    })
}

pub(super) fn as_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Row> {
    Ok((row.get(0)?, row.get(1)?))
}
