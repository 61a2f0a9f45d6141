//! The session of a program: statements with the change feed, and waits for commits and positions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, UNIX_EPOCH};

use dqlite_client::internal::coordination::calls::{Action, Finish, Statement, Trouble};
use dqlite_client::internal::coordination::holder::Holder;
use dqlite_proto::wait::{Wait, Waited};
use dqlite_proto::{Code, Request};
use dqlite_store::rusqlite::functions::FunctionFlags;
use dqlite_store::rusqlite::types::{FromSql, Value};
use dqlite_store::rusqlite::{self, ToSql};
use dqlite_store::{Access, Connection};

use super::super::clients;
use super::super::scenario::{SERVERS, pick};
use super::{Environment, Lost, Node, TTL};
use crate::session::failures::of_sqlite;
use crate::session::feed::{self, ClientCalls, Feed};

/// The longest time until a program notices what it waits for.
const MAX_DELAY: Duration = Duration::from_millis(16);
/// The wall clock of each server is so much ahead of that of the one before.
const CLOCK_OFFSET: Duration = Duration::from_millis(170);
const JULIAN_DAY_OF_1970: f64 = 2_440_587.5;

pub(super) struct Session<'a> {
    environment: &'a Environment,
    server: usize,
    start: u64,
    access: Access,
    connection: &'a Connection,
    feed: Feed<'a>,
}

pub(super) struct Row(Vec<Value>);

/// The programs define no functions.
struct NoCalls;

impl Environment {
    /// Runs `work` in one session after another until it succeeds. Sessions that may write are on
    /// the leader, and the others on any node.
    pub(super) async fn in_sessions(
        &self,
        database: &str,
        access: Access,
        mut work: impl AsyncFnMut(&Session<'_>) -> Result<(), Lost>,
    ) {
        loop {
            self.delay().await;
            let server = match access {
                Access::ReadWrite | Access::LeaderReadOnly => self.leader(),
                Access::ReadOnly | Access::Fresh => {
                    let servers: Vec<_> = (0..SERVERS).collect();
                    Some(pick(&mut self.random.borrow_mut(), &servers))
                }
            };
            if let Some(server) = server
                && let Some(node) = self.node(server)
                && let Some(connection) = clients::open(&node.machine.store, (database, access))
            {
                self.prepare(&connection, server).expect("valid functions");
                let session = Session {
                    environment: self,
                    server,
                    start: node.start,
                    access,
                    connection: &connection,
                    feed: Feed::new(&connection, || UNIX_EPOCH),
                };
                if work(&session).await.is_ok() {
                    return;
                }
            }
        }
    }

    /// Gives a connection the feed, and simulated time and chance.
    fn prepare(&self, connection: &Connection, server: usize) -> rusqlite::Result<()> {
        let (sqlite, now_ns) = (connection.sqlite(), Arc::clone(&self.now_ns));
        let offset = CLOCK_OFFSET * u32::try_from(server).expect("a few servers");
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        sqlite.create_scalar_function("julianday", 1, flags, move |_| {
            let now = Duration::from_nanos(now_ns.load(Ordering::Relaxed)) + offset;
            Ok(JULIAN_DAY_OF_1970 + now.div_duration_f64(Duration::from_hours(24)))
        })?;
        let flags = FunctionFlags::SQLITE_UTF8;
        sqlite.create_scalar_function("random", 0, flags, |_| Ok(fastrand::i64(..)))?;
        feed::prepare(connection)
    }

    async fn delay(&self) {
        self.sleep(self.draw_time(MAX_DELAY)).await;
    }
}

impl Session<'_> {
    /// Runs a statement, and returns its rows. It waits for the write lock.
    pub(super) async fn query(&self, sql: &str, params: &[&dyn ToSql]) -> Result<Vec<Row>, Lost> {
        let environment = self.environment;
        loop {
            self.confirm_lease().await?;
            let step = || rows(self.connection.sqlite(), sql, params).map_err(of_sqlite);
            let stepped = self.feed.run(&NoCalls, sql, step);
            let mut ending = self.connection.end_statement(stepped.is_ok());
            environment.used.set(Some(self.server));
            if environment.is_traced {
                let (now, rows) = (environment.now(), stepped.as_ref().map(Vec::len));
                let (now, server) = (now.as_secs_f64(), self.server);
                println!("{now:10.6} server {server}: {sql:.80}: {rows:?}");
            }
            environment.delay().await;
            self.until(|_| ending.poll()).await?;
            self.connection.wait(ending).map_err(|_| Lost)?;
            match stepped {
                Ok(rows) => return Ok(rows),
                Err(failure) if failure.code.primary() == Code::BUSY => {}
                Err(failure) => panic!("{sql}: {failure:?}"),
            }
        }
    }

    /// Creates the tables of a schema, unless a session whose reply was lost has done so.
    pub(super) async fn migrate(&self, schema: &[&str]) -> Result<(), Lost> {
        self.query("BEGIN IMMEDIATE", &[]).await?;
        if self
            .query("SELECT 1 FROM sqlite_master", &[])
            .await?
            .is_empty()
        {
            for statement in schema {
                self.query(statement, &[]).await?;
            }
        }
        self.query("COMMIT", &[]).await.map(drop)
    }

    /// Waits until the leader's lease covers a statement that arrives now. A local read needs none.
    async fn confirm_lease(&self) -> Result<(), Lost> {
        let arrived = self.environment.node(self.server).ok_or(Lost)?.clock;
        self.environment.used.set(Some(self.server));
        self.until(|node| self.access == Access::ReadOnly || node.raft.use_lease(arrived))
            .await
    }

    /// Continues the call of a holder to its end, and shows each statement and the numbers that it
    /// has returned to `observe`. If the session is lost, the call continues in the next session.
    pub(super) async fn drive(
        &self,
        holder: &mut Holder,
        mut observe: impl FnMut(&str, &[Option<i64>]),
    ) -> Result<Finish, Lost> {
        let environment = self.environment;
        loop {
            let result = match holder.action() {
                Action::Finish(finish) => return Ok(*finish),
                // The pause has passed between the sessions.
                Action::Pause(_) => Ok(Vec::new()),
                Action::Wait(time) => self.wait_for_commit(*time).await.map(|()| Vec::new()),
                Action::Migrate(_) => unreachable!("the tables exist"),
                Action::Run(statement) => {
                    (self.run(statement).await).inspect(|row| observe(&statement.sql, row))
                }
            };
            let Ok(row) = result else {
                holder.recover(Trouble::OutcomeUnknown, environment.instant());
                return Err(Lost);
            };
            let value = |it: Option<i64>| {
                it.map_or(dqlite_proto::Value::Null, dqlite_proto::Value::Integer)
            };
            let row: Vec<_> = row.into_iter().map(value).collect();
            holder.resume(self.feed.counts().last > 0, &row, environment.instant());
        }
    }

    async fn run(&self, statement: &Statement) -> Result<Vec<Option<i64>>, Lost> {
        let params = statement.params.iter().map(|param| -> &dyn ToSql {
            match param {
                dqlite_proto::Value::Integer(number) => number,
                dqlite_proto::Value::Text(text) => text,
                _ => &Value::Null,
            }
        });
        let rows = self
            .query(&statement.sql, &params.collect::<Vec<_>>())
            .await?;
        let numbers = |row: &Row| (0..statement.columns).map(|at| row.get(at)).collect();
        Ok(rows.first().map_or_default(numbers))
    }

    /// Begins a transaction with a write that only the holder of a row can make. Returns false,
    /// without a transaction, if the write changes no row.
    pub(super) async fn begin(&self, holder: &Holder) -> Result<bool, Lost> {
        self.query("BEGIN IMMEDIATE", &[]).await?;
        self.run(&holder.guard()).await?;
        let is_held = self.feed.counts().last > 0;
        if !is_held {
            self.query("ROLLBACK", &[]).await?;
        }
        Ok(is_held)
    }

    /// Waits for a commit that may change the result of the last statement.
    pub(super) async fn wait_for_commit(&self, timeout: Duration) -> Result<(), Lost> {
        let deadline = self.environment.now() + timeout;
        if let Some(watch) = self.connection.watch(Waker::noop().clone()) {
            self.until(|_| watch.has_ended() || self.environment.now() >= deadline)
                .await?;
        }
        Ok(())
    }

    /// The position as another process gets it.
    pub(super) fn position(&self) -> Result<String, Lost> {
        let reply = Waited::reply(false, self.node()?.status.committed);
        Ok(Waited::of(&reply).expect("a reply").position.to_string())
    }

    /// Gives the session up if its node does not reach the position soon.
    pub(super) async fn wait_for_position(&self, text: &str) -> Result<(), Lost> {
        let wait = Wait::for_position(text.parse().expect("a position"), TTL);
        let Request::Wait { index, timeout_ms } = wait.request() else {
            unreachable!("a wait is a WAIT");
        };
        let deadline = self.environment.now() + Duration::from_millis(timeout_ms);
        let has_applied = |node: &Node| node.status.has_applied(index);
        self.until(|node| has_applied(node) || self.environment.now() >= deadline)
            .await?;
        has_applied(&self.node()?).then_some(()).ok_or(Lost)
    }

    async fn until(&self, mut holds: impl FnMut(&Node) -> bool) -> Result<(), Lost> {
        while !self.node().map(|node| !node.is_frozen && holds(&node))? {
            self.environment.delay().await;
        }
        Ok(())
    }

    /// Its node, unless that has ended or was replaced as the leader.
    fn node(&self) -> Result<Node, Lost> {
        let is_replaced = self.access == Access::ReadWrite
            && (self.connection.has_lost_leadership()
                || self.environment.leader() != Some(self.server));
        let node = self.environment.node(self.server);
        node.filter(|node| node.start == self.start && !is_replaced)
            .ok_or(Lost)
    }
}

impl Row {
    pub(super) fn get<T: FromSql>(&self, column: usize) -> T {
        T::column_result((&self.0[column]).into()).expect("the type of the column")
    }
}

impl ClientCalls for NoCalls {
    fn without_calls<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }
}

fn rows(
    sqlite: &rusqlite::Connection,
    sql: &str,
    params: &[&dyn ToSql],
) -> rusqlite::Result<Vec<Row>> {
    let mut statement = sqlite.prepare(sql)?;
    let columns = statement.column_count();
    let values = |row: &rusqlite::Row<'_>| {
        let values = (0..columns).map(|column| row.get(column));
        values.collect::<Result<_, _>>().map(Row)
    };
    statement.query_map(params, values)?.collect()
}
