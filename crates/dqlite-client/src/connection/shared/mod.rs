//! The logic of connections, shared by the tokio and the blocking API.

mod changes;
mod connect_hook;
pub(crate) mod driver;
mod execute_many;
mod failover;
mod handle;
mod linearizable;
mod near;
mod repeated_statement;
mod retry;
mod run_batch;
mod staleness;
mod stream;
mod transaction;
mod wait;

use std::mem;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_proto::function::FunctionKind;
use dqlite_proto::outcome::Effect;
use dqlite_proto::session::Successor;
use dqlite_proto::{Outcome, Retry, Violation};
use tracing::Instrument as _;

use crate::clock;
use crate::config::Config;
use crate::decider::{Call, Decider, LostTransaction, Policy};
use crate::error::{Error, ErrorKind, Result};
use crate::function::{Functions, Handler};
use crate::statement::execution::{Plan, RunningStatement, StatementResult};
use crate::statement::params::Params;
use crate::statement::prepared_cache::{Cache, MAX_PREPARED, finalize};
use crate::statement::transaction_state::TransactionState;
use crate::support::circuit_breaker::Fingerprint;
use crate::transport::exchange::Exchange as _;
use connect_hook::SessionSetup;
use driver::Driver;
use near::Parked;
use transaction::TransactionRecord;

pub(crate) use connect_hook::{ConnectHook, PreparedConnection};
pub(crate) use handle::{ConnectionHandle, OwnedConnection};
pub(crate) use retry::TransactionAttempts;
pub(crate) use stream::Stream;

/// A session with one database, its transaction and its prepared statements.
#[derive(Debug)]
pub(crate) struct ConnectionCore<D> {
    // These belong to the connection.
    pub(crate) config: Config,
    /// Boxed: the future that opens a connection holds this struct several times.
    pub(crate) decider: Box<Decider>,
    setup: SessionSetup<D>,
    functions: Arc<Functions>,
    /// The other session of the level `fresh`.
    parked: Option<Box<Parked<D>>>,
    /// Alive while a migration runs. Calls have no default timeout meanwhile.
    pub(crate) migration: Weak<()>,
    /// How long a call has waited for this session after the loss of the one before.
    pub(crate) last_gap: Duration,

    // These belong to the session, and are replaced with it.
    /// The session with the leader, or the one with the near node if that has run the last
    /// statement.
    pub(crate) driver: D,
    cache: Cache,
    opened: Instant,
    transaction: TransactionRecord,
    /// The last row id that the server reported; `None` if a statement without a report may have
    /// changed it.
    last_row_id: Option<i64>,

    // These belong to the call.
    /// The timeout of the next call.
    within: Option<Duration>,
    /// A deadline for all calls.
    limit: Option<Instant>,
    /// True while a single call owns the transaction: if the call is dropped, the transaction is
    /// rolled back.
    rolls_back_if_dropped: bool,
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
        Self::open_with(
            config,
            hook,
            Arc::default(),
            &Successor::default(),
            deadline,
        )
        .await
    }

    async fn open_with(
        config: &Config,
        hook: Option<Arc<dyn ConnectHook<D>>>,
        functions: Arc<Functions>,
        successor: &Successor,
        deadline: Instant,
    ) -> Result<Self> {
        let mut core = Self::dial(config, functions, deadline).await?;
        if let Some(hook) = hook {
            // The hook must prepare this session, so its calls open no other one.
            let max_sessions = mem::take(&mut core.decider.policy.max_sessions);
            (core.setup, core.limit) = (SessionSetup::Running, Some(deadline));
            core = hook.prepare(core).await?;
            core.decider.policy.max_sessions = max_sessions;
            (core.setup, core.limit) = (SessionSetup::Hook(hook), None);
        }

        // The caller has made these settings after the hook, so they replace those of the hook.
        core.driver
            .session_mut()
            .follow_leader(successor, clock::now);
        let settings: Vec<&str> = successor.settings().collect();
        for sql in settings {
            core.send_internal(sql, deadline).await?;
        }
        Ok(core)
    }

    async fn dial(config: &Config, functions: Arc<Functions>, deadline: Instant) -> Result<Self> {
        let mut driver = D::dial(config, deadline).await?;
        driver.use_functions(Arc::clone(&functions));

        Ok(Self {
            config: config.clone(),
            decider: Box::new(Decider::new(
                Policy::of_rust(config.connect_timeout),
                fastrand::u64(..),
            )),
            setup: SessionSetup::None,
            functions,
            parked: None,
            migration: Weak::new(),
            last_gap: Duration::ZERO,
            driver,
            cache: Cache::new(MAX_PREPARED),
            opened: clock::now(),
            transaction: TransactionRecord::default(),
            last_row_id: Some(0),
            within: None,
            limit: None,
            rolls_back_if_dropped: false,
        })
    }

    /// Returns true if the session with the leader is lost.
    pub(crate) fn is_lost(&self) -> bool {
        self.leader().session().is_lost()
    }

    /// Returns true if a transaction is open that the caller has begun with SQL. A lost one counts
    /// until the caller has ended it.
    pub(crate) fn has_sql_transaction(&self) -> bool {
        self.transaction.state == TransactionState::None
            && self.driver.session().transaction().is_open()
            && self.decider.lost_transaction() != LostTransaction::Ended
    }

    /// Returns true if a transaction is open, whoever has begun it.
    fn has_transaction(&self) -> bool {
        self.transaction.state != TransactionState::None || self.has_sql_transaction()
    }

    /// Returns true if an administrator has killed a transaction that the caller has not ended yet.
    fn has_killed_transaction(&self) -> bool {
        let is_ended = !self.is_near() && self.decider.lost_transaction() == LostTransaction::Ended;
        self.driver.session().has_killed_transaction() && !is_ended
    }

    /// Replaces the error of a request that was not sent, if a kill is the reason.
    fn explain_kill(&self, error: Error) -> Error {
        if self.has_killed_transaction() {
            Error::killed(self.driver.address().as_str())
        } else {
            error
        }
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
    pub(crate) fn plan<'s>(&self, sql: &'s str, params: impl Params) -> Result<Plan<'s>> {
        let plan = Plan::new(
            sql,
            params,
            self.transaction.state,
            self.driver.session().class(),
        )?;
        plan.check_control(self.transaction.state)?;
        Ok(plan.cached())
    }

    /// Runs a statement of the caller.
    pub(crate) async fn run(&mut self, plan: Plan<'_>) -> Result<StatementResult> {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;

        let span = tracing::debug_span!(
            target: "dqlite",
            "statement",
            sql = plan.sql(),
            server = self.driver.address().as_str()
        );
        let started = clock::now();
        let sent = self.send_until_done(plan, Call::until(Some(deadline)), deadline);
        let result = sent.instrument(span.clone()).await;
        span.in_scope(|| log_result(&result, started));
        result
    }

    /// Sends a statement of this crate, and goes on with a new session if this one ends.
    async fn run_internal(&mut self, sql: &str, deadline: Instant) -> Result<()> {
        let (plan, call) = (self.internal_plan(sql, ())?, Call::until(Some(deadline)));
        self.send_until_done(plan, call, deadline).await.map(drop)
    }

    /// Sends a statement, as often and on as many sessions as the decider says.
    async fn send_until_done(
        &mut self,
        plan: Plan<'_>,
        mut call: Call,
        deadline: Instant,
    ) -> Result<StatementResult> {
        loop {
            self.report_lost_objects()?;
            let before = self.transaction.state;
            let error = match self.confirm_and_send(plan.clone(), deadline).await {
                Err(error) => error,
                reply => return reply,
            };

            let recovered = self.recover_statement(error, &plan, before, &mut call);
            if let Some(reply) = recovered.await? {
                return Ok(reply);
            }
        }
    }

    async fn confirm_and_send(
        &mut self,
        mut plan: Plan<'_>,
        deadline: Instant,
    ) -> Result<StatementResult> {
        self.confirm_before(&mut plan, deadline).await?;
        self.send(plan, deadline).await
    }

    /// Sends a statement on this session, and updates the transaction state.
    async fn send(&mut self, plan: Plan<'_>, deadline: Instant) -> Result<StatementResult> {
        let call = PendingStatement::of(self, &plan);
        let result = match self.start(plan, deadline).await {
            Ok(None) => Ok(StatementResult::default()),
            Ok(Some(mut running)) => {
                let result = self.driver.run(&mut running, deadline).await;
                self.keep_statement_of(&running, result.is_ok());
                match result {
                    Ok(reply) => Ok(self.follow_row_id(running.plan(), reply)),
                    Err(error) => Err(self.add_doubt(error, &running)),
                }
            }
            Err(error) => Err(error),
        };
        self.settle(call, result.as_ref().err());
        result
    }

    async fn send_internal(&mut self, sql: &str, deadline: Instant) -> Result<()> {
        let plan = self.internal_plan(sql, ())?;
        self.send(plan, deadline).await.map(drop)
    }

    /// The `last_insert_rowid()` that the server has reported with its last reply, if it does that.
    #[cfg(feature = "tokio")]
    pub(crate) fn reported_row_id(&self) -> Option<i64> {
        self.driver.session().reported_counters()?.last_insert_id
    }

    fn follow_row_id(&mut self, plan: &Plan<'_>, mut reply: StatementResult) -> StatementResult {
        let is_same = self.last_row_id.is_none() || self.last_row_id == reply.last_row_id;
        if is_same && plan.is_upsert() {
            // The row id of the connection has not changed, so this may have been an update.
            reply.done.last_insert_id = None;
        }
        if plan.effect() != Effect::Read && !self.is_near() {
            self.last_row_id = reply.last_row_id;
        }
        reply
    }

    /// Adds what the next leader needs to tell the outcome of a failed statement.
    fn add_doubt(&self, error: Error, running: &RunningStatement<'_>) -> Error {
        let session = self.driver.session();
        error.with_doubt(running.ticket().and_then(|ticket| session.doubt(ticket)))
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

    /// Checks that the statement can be sent, and queues it. Returns `None` if it ends a
    /// transaction that has ended with the near node's session.
    async fn start<'s>(
        &mut self,
        plan: Plan<'s>,
        deadline: Instant,
    ) -> Result<Option<RunningStatement<'s>>> {
        self.check_breaker(plan.fingerprint())?;
        let is_needed = match self.choose_session(&plan, deadline).await {
            Ok(is_needed) => is_needed,
            Err(error) => return Err(self.explain_kill(plan.not_sent(error))),
        };
        self.transaction.sent_rollback = None;
        if !is_needed {
            return Ok(None);
        }

        self.forget_lost_statements();
        let address = self.driver.address().to_string();
        let plan = plan.for_session(self.driver.session(), &mut self.cache);
        plan.start(self.driver.session_mut(), &address).map(Some)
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
            self.transaction.state = call.before;
            self.record_survival(call.statement);
            return;
        };

        // Errors without an address occur before anything is sent.
        let was_cancelled = matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Usage)
            && error.address().is_some();
        let is_cancelled_read = call.effect == Effect::Read && was_cancelled && !self.is_lost();
        self.transaction.state = match error.kind() {
            // A program that ignores the timeout must not commit without the result of its query.
            ErrorKind::Timeout if is_cancelled_read => call.before.while_running(),
            // SQLite rolls a transaction back only if the interrupted statement writes.
            _ if is_cancelled_read => call.before.after_part_of_read(),
            _ => {
                let reported = self.driver.session().status_after_failure();
                call.before.after(error, reported)
            }
        };

        if call.before != TransactionState::None {
            self.transaction.last_error = Some(self.describe_error(error, call));
        }
        if call.before.is_open() && call.effect != Effect::Commit {
            self.keep_for_commit(error);
        }

        let may_have_crashed = error.kind() == ErrorKind::Lost
            && error.outcome() != Outcome::NotSent
            && !error.has_left_silent_server();
        if let Some(statement) = call.statement.filter(|_| may_have_crashed) {
            self.config
                .leader_cache
                .record_crash(statement, self.opened, clock::now());
        }

        if self.is_lost() {
            self.config.forget(self.leader().address());
        } else if was_cancelled || error.failure().is_some() {
            self.record_survival(call.statement);
        }
    }

    /// Tells the circuit breaker that a server has survived the statement, even if that has failed.
    fn record_survival(&self, statement: Option<Fingerprint>) {
        if let Some(statement) = statement {
            self.config.leader_cache.record_success(statement);
        }
    }

    /// If the session ends before COMMIT was sent, the server rolls the transaction back.
    fn describe_error(&self, error: &Error, call: PendingStatement) -> (Outcome, Retry) {
        let undone = self.is_lost()
            && call.before == TransactionState::Open
            && call.effect != Effect::Commit;
        if undone && !error.is_from_administrator() {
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

    fn keep_statement_of(&mut self, running: &RunningStatement<'_>, has_succeeded: bool) {
        let sql = running.plan().sql();
        if let Some((id, sql)) = running.kept() {
            self.keep(id, sql);
        } else if !has_succeeded && self.cache.id(sql).is_none() {
            // A failed PREPARE can end a transaction. The statement behind it would then not report
            // the reason.
            self.cache.forget(sql);
        }
    }

    /// The transaction state if the call is dropped before its reply.
    fn state_if_dropped(&self, effect: Effect) -> TransactionState {
        if self.rolls_back_if_dropped && self.transaction.state != TransactionState::None {
            TransactionState::Dropped
        } else if effect == Effect::Read {
            self.transaction.state.after_part_of_read()
        } else {
            self.transaction.state.while_running()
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
    pub(crate) fn is_reusable(&self) -> bool {
        let is_settled = self.driver.session().is_idle() && self.leader().is_idle();
        !self.has_transaction() && !self.decider.has_lost_objects() && is_settled
    }

    /// Rolls back what an earlier user left open. After an error the connection must be closed.
    pub(crate) async fn reset(&mut self, deadline: Instant) -> Result<()> {
        // A dropped call may have sent a BEGIN.
        if self.transaction.state == TransactionState::None {
            self.read_abandoned_replies(deadline).await?;
        }
        if self.has_transaction() {
            self.roll_back(deadline).await?;
        }

        (self.within, self.limit) = (None, None);
        self.decider.take_lost_objects();
        self.settle_near(deadline).await?;
        self.go_to_leader(deadline).await
    }

    /// Prepares the connection for a borrower, who owes nothing to the last one.
    pub(crate) fn begin_loan(&mut self) {
        self.decider.begin_loan();
        self.leader_mut().session_mut().begin_loan();
    }

    /// Checks that the server answers. After an error the connection must be closed.
    pub(crate) async fn check(&mut self, deadline: Instant) -> Result<()> {
        self.decider.require_leader();
        self.send_internal("SELECT 1", deadline).await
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
        let before = core.transaction.state;
        core.transaction.state = core.state_if_dropped(plan.effect());
        Self {
            before,
            effect: plan.effect(),
            statement: plan.fingerprint(),
        }
    }
}

fn log_result(result: &Result<StatementResult>, started: Instant) {
    let elapsed = clock::now().saturating_duration_since(started);
    match result {
        Ok(result) => tracing::debug!(
            target: "dqlite",
            ?elapsed,
            rows_affected = result.done.rows_affected,
            rows_returned = result.rows.len(),
            "statement finished"
        ),
        Err(error) => tracing::debug!(target: "dqlite", ?elapsed, %error, "statement failed"),
    }
}
