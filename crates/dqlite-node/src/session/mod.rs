//! The SQLite connection of one client. Every statement of the client runs on it.
//!
//! ```text
//! request ─► may this node answer? ─► bind ─► step ─► finish_statement ─► reply
//!            lease, or position                       frees the write lock, waits for the commit
//! ```

mod abort;
mod batch;
mod bind;
mod consistency;
mod drop_table;
mod evidence;
mod execute;
pub(crate) mod failures;
pub(crate) mod feed;
pub(crate) mod fresh;
mod functions;
mod history;
mod http;
mod lock_holder;
mod locking;
mod open_tokens;
mod plans;
mod repeat;
mod resume;
mod rows;
mod statement_log;
mod statements;
mod transaction;
mod vacuum;
mod verbs;
mod wait;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::encoding::Reader;
use dqlite_proto::message::RequestEffect;
use dqlite_proto::{Code, Failure, ParamsRef, RequestKind, Response, TransactionStatus, outcome};
use dqlite_store::{Access, Connection, Inputs, Obstacle, Trial};
use tokio::runtime::Handle;

use self::consistency::{Consistency, Subject};
use self::execute::{Executor, ExpectedReply, Output};
use self::failures::{failure, malformed, not_leader, refused};
use self::open_tokens::{OpenTokens, SessionTokens};
use self::statement_log::StatementLog;
use self::statements::{Statements, first_statement, is_blank};
use crate::channel::{Channel, ChannelSettings, ClientState, Request};
use crate::config::NodeConfig;
use crate::config::runtime::RuntimeOptions;
use crate::replica::Replica;
use crate::status::counters::{RefusalReason, add};
use crate::status::in_flight::InFlight;
use crate::status::sessions::Listed;

pub(crate) use self::consistency::{position, wait_until_leading};
pub(crate) use self::lock_holder::HolderDetail;

const MAX_SQL_BYTES: usize = 4 << 20;
const SQL_TOO_LONG: &str = "the SQL text is too long: the limit is 4 MiB";
/// A query at level `local` may take this long, unless `statement_timeout` says something else.
const LOCAL_QUERY_TIMEOUT: Duration = Duration::from_mins(10);

/// What all sessions of a node share.
#[derive(Debug)]
pub(crate) struct SessionSettings {
    pub(crate) channels: Arc<ChannelSettings>,
    pub(crate) runtime: Handle,
    pub(crate) max_reply_bytes: usize,
    pub(crate) live: Arc<RuntimeOptions>,
    in_flight: Option<Arc<InFlight>>,
    busy_timeout: Duration,
    open_tokens: OpenTokens,
}

impl SessionSettings {
    pub(crate) fn new(
        config: &NodeConfig,
        live: Arc<RuntimeOptions>,
        in_flight: Option<Arc<InFlight>>,
    ) -> Self {
        rows::expected_panic::hide();
        let max_reply_bytes = config.max_reply_bytes.max(config.max_frame_bytes);
        Self {
            channels: Arc::new(ChannelSettings::new(config, Arc::clone(&live))),
            runtime: Handle::current(),
            max_reply_bytes: max_reply_bytes.next_power_of_two() as usize,
            live,
            in_flight,
            busy_timeout: Duration::from_millis(config.busy_timeout_ms.into()),
            open_tokens: OpenTokens::default(),
        }
    }

    /// Opens the connection for a session.
    pub(crate) fn connect(
        &self,
        replica: &Replica,
        channel: &Arc<Channel>,
        name: &str,
        access: Access,
    ) -> Result<Connection, Failure> {
        if matches!(access, Access::ReadWrite | Access::LeaderReadOnly) {
            wait_until_leading(replica).map_err(|it| failures::blame_disk(it, replica))?;
        }
        channel.limit_requests(&replica.memory);
        channel.limit_statements((access == Access::ReadOnly).then_some(LOCAL_QUERY_TIMEOUT));

        let busy_timeout = if channel.serves_http() {
            self.busy_timeout.max(dqlite_http::LOCK_TIMEOUT)
        } else {
            self.busy_timeout
        };
        let interrupt = Arc::clone(channel);
        let opened = Connection::open(&replica.store, name, access, busy_timeout, interrupt);
        let connection = opened.map_err(|error| failures::of_store(error, replica))?;
        channel.watch_lock(name, connection.lock_probe());
        feed::prepare(&connection).map_err(failures::of_sqlite)?;
        drop_table::announce(&connection).map_err(failures::of_sqlite)?;
        Ok(connection)
    }
}

/// Clients tell the class of a server by this failure, also without a database.
pub(crate) fn check_schema(request: &Request) -> Result<(), Failure> {
    match request.schema {
        0 | 1 => Ok(()),
        _ => Err(failure(Code::ERROR, "unrecognized schema version")),
    }
}

/// One open database of one client.
pub(crate) struct Session<'a> {
    settings: &'a SessionSettings,
    executor: Executor<'a>,
    consistency: Consistency,
    statements: Statements<'a>,
    log: StatementLog<'a>,
    holder_detail: HolderDetail,
    /// At the level `fresh`: the times and random values that the open transaction has got.
    near_inputs: Inputs,
}

impl<'a> Session<'a> {
    pub(crate) fn new(
        settings: &'a SessionSettings,
        replica: &'a Replica,
        channel: &'a Arc<Channel>,
        connection: &'a Connection,
        listed: Listed<'a>,
        holder_detail: HolderDetail,
    ) -> Self {
        let tokens = SessionTokens::new(&settings.open_tokens, listed.database());

        Self {
            settings,
            executor: Executor::new(
                replica,
                channel,
                connection,
                settings.max_reply_bytes,
                tokens,
                &settings.channels.counters.row_locks,
            ),
            consistency: Consistency::of(connection.access()),
            statements: Statements::default(),
            log: StatementLog::new(&settings.live, settings.in_flight.as_deref(), listed),
            holder_detail,
            near_inputs: Inputs::default(),
        }
    }

    /// Returns true if a session answers requests of this kind.
    pub(crate) const fn answers(kind: RequestKind) -> bool {
        use RequestKind as Kind;
        matches!(
            kind,
            Kind::PREPARE
                | Kind::EXEC
                | Kind::QUERY
                | Kind::FINALIZE
                | Kind::EXEC_SQL
                | Kind::QUERY_SQL
                | Kind::BATCH
                | Kind::POSITION
                | Kind::BARRIER
                | Kind::DEFINE
                | Kind::WAIT
                | Kind::RESUME
                | Kind::OUTCOME
                | Kind::SCOPE
                | Kind::REPEAT
                | Kind::EVIDENCE
                | Kind::MOVE
        )
    }

    pub(crate) fn client_state(&self) -> ClientState {
        if self.executor.transaction_status() == TransactionStatus::Idle {
            ClientState::Database
        } else if self.executor.connection.is_writing() {
            ClientState::Writer
        } else {
            ClientState::Transaction
        }
    }

    /// Answers a request. Breaks with the failure that has ended the session.
    // `tools/count-instructions` finds this function by its name.
    #[inline(never)]
    pub(crate) fn answer(&mut self, request: &Request) -> ControlFlow<Failure> {
        let is_statement = request.kind().effect() == Some(RequestEffect::Statement);
        if is_statement {
            self.executor.begin_request();
        }

        let had_transaction = self.executor.transaction_status() != TransactionStatus::Idle;
        let mut result = self.dispatch_keeping_inputs(request);
        // The first read after an installed snapshot fails before its first row. Only a local
        // session outlives a snapshot, and its requests have no effects.
        if self.executor.is_local() && result.as_ref().is_err_and(|it| it.code == Code::SCHEMA) {
            result = self.dispatch_keeping_inputs(request);
        }
        self.executor.shrink_plans();

        let status = self.executor.transaction_status();
        self.executor.update_pass(status);
        self.record_statistics(result.is_err(), status);

        // A request that succeeds has sent its own reply.
        let Err(failure) = result else {
            return ControlFlow::Continue(());
        };
        let is_over = failures::ends_session(&failure);
        let failure = if is_statement || request.kind() == RequestKind::PREPARE {
            failures::blame_kill(failure, self.executor.channel)
        } else {
            failure
        };
        let mut failure = self.name_lock_holder(failure);
        if had_transaction && failure == not_leader() {
            failure = failures::not_leader_in_transaction();
        }
        let failure = failures::blame_disk(failure, self.executor.replica);

        // The counters of a lost session may be those of a write that never commits.
        if is_over {
            self.executor.reply(&Response::Failure(failure.clone()));
            return ControlFlow::Break(failure);
        }
        self.executor.report_state();
        self.executor.reply(&Response::Failure(failure));
        ControlFlow::Continue(())
    }

    fn name_lock_holder(&self, mut failure: Failure) -> Failure {
        let obstacle = self.executor.connection.take_obstacle();
        let (listed, detail) = (self.log.listed(), self.holder_detail);
        if detail == HolderDetail::Nothing {
            return failure;
        }

        let is_timeout = failure.code == Code::BUSY && failure.message == outcome::LOCKED;
        match obstacle {
            Some(Obstacle { owner, kind }) if is_timeout || failures::is_about_row(&failure) => {
                if let Some(other) = listed.session_of(owner) {
                    failure.message = lock_holder::blocked_by(listed.id(), &other, kind, detail);
                }
            }
            None if is_timeout && let Some(holder) = listed.lock_holder() => {
                failure.message = lock_holder::locked_by(&holder, detail);
            }
            _ => {}
        }
        failure
    }

    fn record_statistics(&mut self, has_failed: bool, status: TransactionStatus) {
        let statistics = self.executor.take_statistics(has_failed);
        let counters = &self.settings.channels.counters;
        if statistics.took_lock_early {
            add(&counters.early_locks, 1);
        }
        if statistics.conflict.is_some() {
            add(&counters.conflicts, 1);
        }

        self.log.end(&statistics, status != TransactionStatus::Idle);
    }

    fn dispatch(&mut self, request: &Request) -> Result<(), Failure> {
        if let Some(refusal) = &request.refusal {
            return Err(refusal.clone());
        }

        let (kind, schema) = (request.kind(), request.schema);
        let mut body = Reader::new(&request.body);
        if kind == RequestKind::POSITION {
            return self.position(&mut body);
        }
        check_schema(request)?;

        // The first word has the ids of the database and of the statement. A session has one
        // database, whose id is 0. Requests without a statement use the whole word for that id.
        let database = self.checked(body.u32())?;
        let id = self.checked(body.u32())?;

        let has_statement = matches!(
            kind,
            RequestKind::EXEC | RequestKind::QUERY | RequestKind::FINALIZE
        );
        if database != 0 || (id != 0 && !has_statement) {
            return Err(failure(Code::NOTFOUND, outcome::NO_DATABASE));
        }

        match kind {
            RequestKind::BARRIER => self.barrier(),
            RequestKind::RESUME | RequestKind::OUTCOME => self.resume(request),
            RequestKind::WAIT => self.wait(&mut body),
            RequestKind::EVIDENCE => self.give_evidence(),
            RequestKind::REPEAT | RequestKind::MOVE => self.repeat(request),
            // For the rolling upgrade from 0.4.0, whose clients send it.
            RequestKind::SCOPE => {
                self.checked(body.u64())?;
                self.reply(&Response::Empty)
            }
            RequestKind::DEFINE => {
                self.executor.forget_footprints();
                self.executor.functions.define(self.params(schema, body)?)?;
                self.reply(&Response::Empty)
            }
            RequestKind::FINALIZE => self.finalize(id),
            RequestKind::PREPARE => self.prepare(self.sql(&mut body)?, schema),
            RequestKind::EXEC | RequestKind::QUERY => {
                self.run_prepared(kind, id, self.params(schema, body)?)
            }
            RequestKind::BATCH => self.batch(self.params(schema, body)?),
            RequestKind::EXEC_SQL => {
                self.exec_sql(self.sql(&mut body)?, self.params(schema, body)?)
            }
            _ => self.query_sql(self.sql(&mut body)?, self.params(schema, body)?),
        }
    }

    fn position(&mut self, body: &mut Reader<'_>) -> Result<(), Failure> {
        let needs = self.checked(consistency::Needs::decode(body))?;
        let Executor {
            replica, channel, ..
        } = self.executor;
        self.consistency
            .require(needs, replica, &self.settings.runtime)?;

        // A broken connection shows at the next request.
        let _ = channel.send(&position(replica).to_message());
        Ok(())
    }

    /// Confirms that the later statements see all that was committed before this request.
    fn barrier(&self) -> Result<(), Failure> {
        self.refuse_if_local()?;
        let is_confirmed = self.executor.replica.barrier().is_ok();
        if !is_confirmed || self.executor.connection.has_lost_leadership() {
            return Err(not_leader());
        }
        self.reply(&Response::Empty)
    }

    fn finalize(&mut self, id: u32) -> Result<(), Failure> {
        if !self.statements.remove(id) {
            return Err(self.no_statement());
        }
        self.reply(&Response::Empty)
    }

    fn prepare(&mut self, sql: &str, schema: u8) -> Result<(), Failure> {
        self.log.begin(RequestKind::PREPARE, sql);
        if self.statements.is_full() {
            return Err(self.refusal(RefusalReason::Sql, refused("too many prepared statements")));
        }
        // Preparing reads the schema. A deposed leader could say "no such table" of a new table.
        self.confirm_for(Subject::Preparation)?;

        let (first, tail) = first_statement(sql);
        let mut prepared = self.executor.prepare_ahead(first);
        // An error is an answer, too: this node may lack a table that the leader has.
        if prepared.is_err() && self.consistency.is_fresh() && !self.executor.in_transaction() {
            self.confirm()?;
            prepared = self.executor.prepare_ahead(first);
        }
        let Some(statement) = prepared? else {
            return Err(failures::empty_statement());
        };
        // Only version 1 of the reply can tell the client where the tail begins.
        if schema == 0 && !is_blank(tail) {
            return Err(failure(Code::ERROR, outcome::TAIL));
        }

        let params = statement.parameter_count() as u64;
        let id = self.statements.insert(statement, first);
        self.reply(&Response::Stmt {
            id,
            params,
            tail: (schema == 1).then_some(first.len() as u64),
        })
    }

    fn run_prepared(
        &mut self,
        kind: RequestKind,
        id: u32,
        params: ParamsRef<'_>,
    ) -> Result<(), Failure> {
        if kind == RequestKind::EXEC {
            self.refuse_if_local()?;
        }
        let trial = self.confirm_query()?;

        let Some(prepared) = self.statements.get(id) else {
            return Err(self.no_statement());
        };
        self.log.begin(kind, prepared.sql);

        if kind == RequestKind::QUERY {
            let only_reads = prepared.statement.readonly();
            let output = trial.as_ref().map_or(Output::Client, Output::Trial);
            self.executor.run(prepared, params, output)?;
            self.count_query(only_reads);
            Ok(())
        } else {
            self.executor.run(prepared, params, Output::None)?;
            self.reply(&self.executor.result())
        }
    }

    /// Runs each statement of a text, with as many of the parameters as it has.
    fn exec_sql(&mut self, mut sql: &str, mut params: ParamsRef<'_>) -> Result<(), Failure> {
        let subject = self.consistency.subject_of_exec(sql)?;
        self.log.begin(RequestKind::EXEC_SQL, sql);
        self.confirm_for(subject)?;

        // Each statement is prepared after the one before it has run, which may create its table.
        let executor = &self.executor;
        while !sql.is_empty() {
            let tail = self
                .statements
                .with_first(executor, sql, |prepared, tail| {
                    executor.expect_reply(|| {
                        if is_blank(tail) {
                            ExpectedReply::OfStatement
                        } else {
                            ExpectedReply::Unknown
                        }
                    });

                    let split = params.split_at(prepared.statement.parameter_count());
                    let (own, rest) = split.unwrap_or((params, ParamsRef::NONE));
                    params = rest;
                    executor.run(prepared, own, Output::None)
                })?;
            sql = tail.unwrap_or_default();
        }

        self.reply(&self.executor.result())
    }

    fn query_sql(&mut self, sql: &str, params: ParamsRef<'_>) -> Result<(), Failure> {
        self.log.begin(RequestKind::QUERY_SQL, sql);
        let trial = self.confirm_query()?;

        let output = trial.as_ref().map_or(Output::Client, Output::Trial);
        let only_reads = self.run_only(sql, params, output)?;
        self.count_query(only_reads);
        Ok(())
    }

    /// Runs a text that must have one statement. Returns true if that statement only reads.
    fn run_only(
        &mut self,
        sql: &str,
        params: ParamsRef<'_>,
        output: Output<'_>,
    ) -> Result<bool, Failure> {
        let (executor, mut only_reads) = (&self.executor, false);
        let tail = self
            .statements
            .with_first(executor, sql, |prepared, tail| {
                if !is_blank(tail) {
                    return Err(failure(Code::ERROR, outcome::TAIL));
                }
                only_reads = prepared.statement.readonly();
                executor.run(prepared, params, output)
            })?;

        match tail {
            Some(_) => Ok(only_reads),
            None => Err(failures::empty_statement()),
        }
    }

    fn batch(&mut self, tuple: ParamsRef<'_>) -> Result<(), Failure> {
        self.refuse_if_local()?;
        self.confirm()?;
        self.executor.admit_batch()?;

        // After an empty reply, the client sends the statements one by one.
        let functions = &self.executor.functions;
        if self.executor.in_transaction() || functions.has_authorizer() {
            return self.reply(&Response::Empty);
        }
        let Some(batch) = batch::Batch::of(tuple) else {
            return self.reply(&Response::Empty);
        };

        self.log.begin(RequestKind::BATCH, &batch.text());

        // The client runs a failed batch again, which must not call a function twice.
        let reply = functions.without_calls(|| batch.run(&self.executor, &mut self.statements))?;
        self.reply(&reply)
    }

    /// Waits until this node may answer at the consistency level of the session.
    fn confirm(&self) -> Result<(), Failure> {
        self.confirm_for(Subject::Data)
    }

    /// The same for a query. Only a session at the level `fresh` gets a trial.
    fn confirm_query(&self) -> Result<Option<Trial>, Failure> {
        let Executor {
            replica,
            connection,
            ..
        } = self.executor;
        if !self.executor.may_try_queries() {
            return self.confirm().map(|()| None);
        }
        self.consistency
            .confirm_query(replica, connection, &self.settings.runtime)
    }

    fn confirm_for(&self, subject: Subject) -> Result<(), Failure> {
        let Executor {
            replica,
            connection,
            ..
        } = self.executor;
        self.consistency
            .confirm(subject, replica, connection, &self.settings.runtime)
    }

    fn refuse_if_local(&self) -> Result<(), Failure> {
        if self.executor.is_local() {
            Err(failures::read_only())
        } else {
            Ok(())
        }
    }

    fn count_query(&self, only_reads: bool) {
        let reads = &self.executor.replica.reads;
        let counter = match self.consistency {
            Consistency::Leader => &reads.leader,
            Consistency::Local(_) => &reads.local,
            Consistency::Fresh => &reads.fresh,
        };
        add(counter, only_reads.into());
    }

    #[expect(clippy::unnecessary_wraps, reason = "it ends functions that can fail")]
    fn reply(&self, response: &Response) -> Result<(), Failure> {
        self.executor.report_state();
        self.executor.reply(response);
        Ok(())
    }

    fn sql<'b>(&self, body: &mut Reader<'b>) -> Result<&'b str, Failure> {
        let text = self.checked(body.text())?;
        let why = match str::from_utf8(text) {
            Ok(sql) if sql.len() <= MAX_SQL_BYTES => return Ok(sql),
            Ok(_) => SQL_TOO_LONG,
            Err(_) => "the SQL text is not UTF-8; send such text as a parameter",
        };
        Err(self.refusal(RefusalReason::Sql, refused(why)))
    }

    fn params<'b>(&self, schema: u8, mut body: Reader<'b>) -> Result<ParamsRef<'b>, Failure> {
        self.checked(ParamsRef::decode(schema, &mut body))
    }

    fn checked<T>(&self, decoded: Result<T, dqlite_proto::DecodeError>) -> Result<T, Failure> {
        decoded.map_err(|error| self.refusal(RefusalReason::Malformed, malformed(error)))
    }

    fn no_statement(&self) -> Failure {
        self.refusal(
            RefusalReason::DeadStatement,
            failure(Code::NOTFOUND, outcome::NO_STATEMENT),
        )
    }

    fn refusal(&self, reason: RefusalReason, failure: Failure) -> Failure {
        self.settings.channels.counters.refuse(reason);
        failure
    }
}
