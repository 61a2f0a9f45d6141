//! The logic of connections, shared by the tokio and the blocking API.

mod changes;
mod connect_hook;
pub(crate) mod driver;
mod execute_many;
mod handle;
mod linearizable;
mod repeated_statement;
mod retry;
mod run_batch;
mod staleness;
mod transaction;
mod wait;

use std::mem;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_proto::function::FunctionKind;
use dqlite_proto::outcome::Effect;
use dqlite_proto::{Outcome, Retry, Violation};
use tracing::Instrument as _;

use crate::circuit_breaker::Fingerprint;
use crate::clock;
use crate::config::Config;
use crate::error::{Error, ErrorKind, Result};
use crate::function::{Functions, Handler};
use crate::statement::execution::{
    Chunk, Plan, RunningStatement, StatementResult, StreamingStatement,
};
use crate::statement::params::Params;
use crate::statement::prepared_cache::{Cache, MAX_PREPARED, finalize};
use crate::transaction_state::TransactionState;
use crate::transport::exchange::SLOW_READER_HINT;
use connect_hook::SessionSetup;
use driver::Driver;

pub(crate) use connect_hook::{ConnectHook, PreparedConnection};
pub(crate) use handle::{ConnectionHandle, OwnedConnection};
pub(crate) use retry::TransactionAttempts;

/// A session with one database, its transaction and its prepared statements.
#[derive(Debug)]
pub(crate) struct ConnectionCore<D> {
    pub(crate) config: Config,
    pub(crate) driver: D,
    state: TransactionState,
    /// The number of savepoints on the server.
    savepoints: u32,
    /// The number of savepoints that are still in use. The others are rolled back before the next
    /// statement.
    wanted_savepoints: u32,
    cache: Cache,
    opened: Instant,
    /// The timeout of the next call.
    within: Option<Duration>,
    /// A deadline for all calls.
    limit: Option<Instant>,
    /// Alive while a migration runs. Calls have no default timeout meanwhile.
    pub(crate) migration: Weak<()>,
    /// The last failed statement in this transaction.
    last_error: Option<(Outcome, Retry)>,
    /// The error that has ended the transaction, or may have ended it. The caller can ignore an
    /// error, so the commit returns this one again. A dropped call leaves none.
    first_error: Option<Error>,
    /// True if the caller ever sent BEGIN or SAVEPOINT as SQL.
    has_begun: bool,
    /// True while a single call owns the transaction: if the call is dropped, the transaction is
    /// rolled back.
    rolls_back_if_dropped: bool,
    /// A ROLLBACK that was sent when its transaction was dropped. Its reply is still to be read.
    sent_rollback: Option<RunningStatement<'static>>,
    /// The last row id that the server reported; `None` if a statement without a report may have
    /// changed it.
    last_row_id: Option<i64>,
    setup: SessionSetup<D>,
    functions: Arc<Functions>,
}

impl<D: Driver> ConnectionCore<D> {
    /// Opens a connection within the configured time. The hook prepares this session and all later
    /// ones.
    pub(crate) async fn open(
        config: &Config,
        hook: Option<Arc<dyn ConnectHook<D>>>,
    ) -> Result<Self> {
        Self::open_until(config, hook, clock::after(config.connect_timeout)).await
    }

    /// Like [`open`](Self::open), with a deadline for the connection and the hook together.
    pub(crate) async fn open_until(
        config: &Config,
        hook: Option<Arc<dyn ConnectHook<D>>>,
        deadline: Instant,
    ) -> Result<Self> {
        Self::open_with(config, hook, Arc::default(), deadline).await
    }

    async fn open_with(
        config: &Config,
        hook: Option<Arc<dyn ConnectHook<D>>>,
        functions: Arc<Functions>,
        deadline: Instant,
    ) -> Result<Self> {
        let mut core = Self::dial(config, functions, deadline).await?;
        if let Some(hook) = hook {
            (core.setup, core.limit) = (SessionSetup::Running, Some(deadline));
            core = hook.prepare(core).await?;
            (core.setup, core.limit) = (SessionSetup::Hook(hook), None);
        }
        Ok(core)
    }

    async fn dial(config: &Config, functions: Arc<Functions>, deadline: Instant) -> Result<Self> {
        let mut driver = D::dial(config, deadline).await?;
        driver.use_functions(Arc::clone(&functions));

        Ok(Self {
            driver,
            functions,
            config: config.clone(),
            state: TransactionState::None,
            savepoints: 0,
            wanted_savepoints: 0,
            cache: Cache::new(MAX_PREPARED),
            opened: clock::now(),
            within: None,
            limit: None,
            migration: Weak::new(),
            last_error: None,
            first_error: None,
            has_begun: false,
            rolls_back_if_dropped: false,
            sent_rollback: None,
            last_row_id: Some(0),
            setup: SessionSetup::None,
        })
    }

    /// Starts a new session and prepares it. A transaction of the previous one is lost.
    pub(crate) async fn reconnect(&mut self) -> Result<()> {
        let hook = match &self.setup {
            SessionSetup::None => None,
            SessionSetup::Running => {
                return Err(Error::ended(self.driver.address().as_str(), None));
            }
            SessionSetup::Hook(hook) => Some(Arc::clone(hook)),
        };

        let deadline = clock::after(self.config.connect_timeout);
        let deadline = self.limit.map_or(deadline, |limit| limit.min(deadline));
        let functions = Arc::clone(&self.functions);
        let new = Self::open_with(&self.config, hook, functions, deadline).await?;

        let old = mem::replace(self, new);
        // These belong to the call that reconnects.
        (self.within, self.limit) = (old.within, old.limit);
        self.migration = old.migration;
        self.last_error = old.last_error;
        self.rolls_back_if_dropped = old.rolls_back_if_dropped;
        Ok(())
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.driver.session().is_lost()
    }

    /// Defines a function, or removes it if there is no handler.
    pub(crate) fn define(
        &self,
        signature: (FunctionKind, &str, i32),
        handler: Option<Handler>,
    ) -> Result<()> {
        if handler.is_some() && !self.driver.session().has_functions() {
            return Err(Violation::NoFunctions.into());
        }
        self.functions.set(signature, handler)
    }

    /// Sets the timeout of the next call.
    pub(crate) const fn within(&mut self, time: Duration) {
        self.within = Some(time);
    }

    fn deadline(&mut self) -> Instant {
        let is_migrating = self.migration.strong_count() > 0;
        let time = match self.within.take() {
            Some(time) => time,
            None if is_migrating && self.config.has_default_timeout() => Duration::MAX,
            None => self.config.timeout,
        };

        let deadline = clock::after(time);
        self.limit.map_or(deadline, |limit| limit.min(deadline))
    }

    /// Plans a statement of the caller.
    pub(crate) fn plan<'s>(&mut self, sql: &'s str, params: impl Params) -> Result<Plan<'s>> {
        let plan = Plan::new(sql, params, self.state, self.driver.session().class())?;
        plan.check_control(self.state)?;
        Ok(plan.with(&mut self.cache))
    }

    /// Runs a statement of the caller.
    pub(crate) async fn run(&mut self, mut plan: Plan<'_>) -> Result<StatementResult> {
        let deadline = self.deadline();
        self.has_begun |= plan.begins();
        self.roll_back_dropped(deadline).await?;
        self.confirm_before(&mut plan, deadline).await?;
        let span = tracing::debug_span!(
            target: "dqlite",
            "statement",
            sql = plan.sql(),
            server = self.driver.address().as_str()
        );
        self.run_traced(plan, deadline).instrument(span).await
    }

    /// Sends a statement and logs its duration and result.
    async fn run_traced(&mut self, plan: Plan<'_>, deadline: Instant) -> Result<StatementResult> {
        let started = clock::now();
        let result = self.send(plan, deadline).await;
        let elapsed = clock::now().saturating_duration_since(started);
        match &result {
            Ok(result) => tracing::debug!(
                target: "dqlite",
                ?elapsed,
                rows_affected = result.done.rows_affected,
                rows_returned = result.rows.len(),
                "statement finished"
            ),
            Err(error) => {
                tracing::debug!(target: "dqlite", ?elapsed, %error, "statement failed");
            }
        }
        result
    }

    /// Sends a statement and updates the transaction state.
    async fn send(&mut self, plan: Plan<'_>, deadline: Instant) -> Result<StatementResult> {
        let call = PendingStatement::of(self, &plan);
        let (is_upsert, effect) = (plan.is_upsert(), plan.effect());
        let result = match self.start(plan, deadline).await {
            Ok(mut running) => {
                let result = self.driver.run(&mut running, deadline).await;
                self.keep_statement_of(&running);
                result
            }
            Err(error) => Err(error),
        };
        self.settle(call, result.as_ref().err());

        let mut result = result?;
        if is_upsert && (self.last_row_id.is_none() || self.last_row_id == result.last_row_id) {
            // The row id of the connection has not changed, so this may have been an update.
            result.done.last_insert_id = None;
        }
        if effect != Effect::Read {
            self.last_row_id = result.last_row_id;
        }
        Ok(result)
    }

    /// Runs the statements of a script one by one.
    pub(crate) async fn execute_batch(&mut self, script: &str) -> Result<()> {
        for (index, statement) in (0..).zip(dqlite_proto::sql::statements(script)) {
            let numbered = |error: Error| error.with_index(index);
            let Some(sql) = statement.sql() else {
                return Err(numbered(Error::usage("a statement that is not UTF-8")));
            };
            let plan = self.plan(sql, ()).map_err(numbered)?;
            self.run(plan).await.map_err(numbered)?;
        }
        Ok(())
    }

    /// Starts a statement whose rows are read one by one.
    pub(crate) async fn stream(&mut self, mut plan: Plan<'_>) -> Result<Stream> {
        let deadline = self.deadline();
        self.has_begun |= plan.begins();
        self.roll_back_dropped(deadline).await?;
        self.confirm_before(&mut plan, deadline).await?;

        let plan = plan.into_owned();
        if plan.effect() != Effect::Read {
            self.last_row_id = None;
        }
        let call = PendingStatement::of(self, &plan);
        match self.start(plan, deadline).await {
            Ok(running) => Ok(Stream {
                statement: running.stream(),
                call,
                is_waiting: false,
                ended: false,
            }),
            Err(error) => {
                self.settle(call, Some(&error));
                Err(error)
            }
        }
    }

    /// Returns the next rows of a stream. Reads only as much as necessary.
    pub(crate) async fn next_chunk(&mut self, stream: &mut Stream) -> Result<Chunk> {
        if stream.is_waiting {
            stream.ended = true;
            let text = "the query has ended, because a wait for its next row was cancelled";
            return Err(Error::usage(text));
        }
        let deadline = self.deadline();
        stream.is_waiting = true;
        let result = self.driver.run(&mut stream.statement, deadline).await;
        stream.is_waiting = false;

        // The first rows are an answer. The caller may never read to the end, and a later loss is
        // no crash: a server also closes the connection of a slow reader.
        if stream.statement.has_rows() {
            self.record_success(stream.call);
            stream.call.statement = None;
        }

        let over = result.as_ref().map_or(true, |chunk| chunk.end.is_some());
        if over {
            stream.ended = true;
            self.keep_statement_of(stream.statement.running());
            self.settle(stream.call, result.as_ref().err());
        }
        result.map_err(|error| match error.kind() {
            ErrorKind::Lost if stream.statement.has_rows() => error.with_suffix(SLOW_READER_HINT),
            _ => error,
        })
    }

    /// Ends a stream early. A read that was cut short has no effect on the transaction.
    pub(crate) fn detach(&mut self, stream: &Stream) {
        if !stream.ended {
            self.driver.abandon();
            if stream.call.effect == Effect::Read {
                self.state = stream.call.before.after_part_of_read();
            }
        }
    }

    /// Checks that the statement can be sent, and queues it.
    async fn start<'s>(
        &mut self,
        plan: Plan<'s>,
        deadline: Instant,
    ) -> Result<RunningStatement<'s>> {
        self.check_breaker(plan.fingerprint())?;
        if let Err(error) = self.driver.ready(deadline).await {
            return Err(plan.not_sent(error));
        }
        self.sent_rollback = None;
        self.forget_lost_statements();
        let address = self.driver.address().to_string();
        plan.start(self.driver.session_mut(), &address)
    }

    fn check_breaker(&self, statement: Option<Fingerprint>) -> Result<()> {
        match statement {
            Some(statement) if self.config.leader_cache.is_refused(statement, clock::now()) => {
                Err(Error::poison())
            }
            _ => Ok(()),
        }
    }

    /// Updates the transaction state and the circuit breaker after a statement.
    fn settle(&mut self, call: PendingStatement, error: Option<&Error>) {
        let Some(error) = error else {
            self.state = call.before;
            self.record_success(call);
            return;
        };

        // Errors without an address occur before anything is sent.
        let was_cancelled = matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Usage)
            && error.address().is_some();
        self.state = if call.effect == Effect::Read && was_cancelled && !self.is_lost() {
            // SQLite rolls a transaction back only if the interrupted statement writes.
            call.before.after_part_of_read()
        } else {
            let reported = self.driver.session().status_after_failure();
            call.before.after(error, reported)
        };

        if call.before != TransactionState::None {
            self.last_error = Some(self.describe_error(error, call));
        }
        if call.before.is_open() && call.effect != Effect::Commit {
            self.keep_for_commit(error);
        }

        let record_crash = error.kind() == ErrorKind::Lost && error.outcome() != Outcome::NotSent;
        if let Some(statement) = call.statement.filter(|_| record_crash) {
            self.config
                .leader_cache
                .record_crash(statement, self.opened, clock::now());
        }

        if self.is_lost() {
            self.config.forget(self.driver.address());
        } else if was_cancelled || error.failure().is_some() {
            self.record_success(call);
        }
    }

    /// Tells the circuit breaker that a server has survived the statement, even if that has failed.
    fn record_success(&self, call: PendingStatement) {
        if let Some(statement) = call.statement {
            self.config.leader_cache.record_success(statement);
        }
    }

    /// If the session ends before COMMIT was sent, the server rolls the transaction back.
    fn describe_error(&self, error: &Error, call: PendingStatement) -> (Outcome, Retry) {
        let undone = self.is_lost()
            && call.before == TransactionState::Open
            && call.effect != Effect::Commit;
        if undone {
            (Outcome::Refused, Retry::Transaction)
        } else {
            (error.outcome(), error.retry())
        }
    }

    /// Stores a prepared statement in the cache and finalizes the one that it replaces.
    fn keep(&mut self, id: u32, sql: &str) {
        if self.driver.session().statement(id).is_some()
            && let Some(evicted) = self.cache.keep(sql, id)
        {
            finalize(self.driver.session_mut(), evicted);
        }
    }

    fn keep_statement_of(&mut self, running: &RunningStatement<'_>) {
        if let Some((id, sql)) = running.kept() {
            self.keep(id, sql);
        }
    }

    /// The transaction state if the call is dropped before its reply.
    fn state_if_dropped(&self, effect: Effect) -> TransactionState {
        if self.rolls_back_if_dropped && self.state != TransactionState::None {
            TransactionState::Dropped
        } else if effect == Effect::Read {
            self.state.after_part_of_read()
        } else {
            self.state.while_running()
        }
    }

    /// Finalizes statements whose calls were dropped before the id was cached.
    fn forget_lost_statements(&mut self) {
        let session = self.driver.session();
        if session.statements().len() > self.cache.len() {
            let lost = session.statements().filter(|id| !self.cache.holds(*id));
            let lost: Vec<u32> = lost.collect();
            for id in lost {
                finalize(self.driver.session_mut(), id);
            }
        }
    }
}

/// Functions for connection pools.
impl<D: Driver> ConnectionCore<D> {
    /// Returns true if the connection is open, idle and without a transaction. Sends nothing.
    pub(crate) fn is_fresh(&self) -> bool {
        !self.may_be_in_transaction() && self.driver.is_idle()
    }

    fn may_be_in_transaction(&self) -> bool {
        self.has_begun || self.state != TransactionState::None
    }

    /// Rolls back what an earlier user left open. After an error the connection must be closed.
    pub(crate) async fn reset(&mut self, deadline: Instant) -> Result<()> {
        if self.may_be_in_transaction() {
            self.roll_back(deadline).await?;
            self.has_begun = false;
        }
        (self.within, self.limit) = (None, None);
        self.driver.ready(deadline).await
    }

    /// Checks that the server answers. After an error the connection must be closed.
    pub(crate) async fn check(&mut self, deadline: Instant) -> Result<()> {
        let plan = self.internal_plan("SELECT 1", ())?;
        self.send(plan, deadline).await.map(drop)
    }
}

/// The data that is needed when the reply of a statement arrives.
#[derive(Clone, Copy, Debug)]
struct PendingStatement {
    before: TransactionState,
    effect: Effect,
    statement: Option<Fingerprint>,
}

impl PendingStatement {
    /// Sets the transaction state to the one that applies if the call is dropped.
    fn of<D: Driver>(core: &mut ConnectionCore<D>, plan: &Plan<'_>) -> Self {
        let before = core.state;
        core.state = core.state_if_dropped(plan.effect());
        Self {
            before,
            effect: plan.effect(),
            statement: plan.fingerprint(),
        }
    }
}

/// A statement whose rows are being read.
#[derive(Debug)]
pub(crate) struct Stream {
    statement: StreamingStatement<'static>,
    call: PendingStatement,
    /// True while a call waits for rows, and after such a call was dropped.
    is_waiting: bool,
    ended: bool,
}

impl Stream {
    /// Returns true if there are no more rows.
    pub(crate) const fn has_ended(&self) -> bool {
        self.ended
    }
}
