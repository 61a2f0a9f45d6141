//! Runs the statements of one HTTP request on a stream, by the rules of the parent module.

use std::sync::Arc;

use dqlite_proto::outcome::{self, RequestContext};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{AnyRequest, Code, Failure, Outcome, Params, ParamsRef};
use tokio::task::yield_now;

use super::{Settings, Stream, Transaction};
use crate::error::{Error, Refusal};
use crate::host::{DELAYS_HANDOVER, NEW_STREAM, READ_ONLY, WITHOUT_FOREIGN_KEYS};
use crate::json::{self, Counts, Description, Parameter};
use crate::link;
use crate::metrics::{Loss, Metrics};
use crate::output::Output;
use crate::pool::Pool;
use crate::session::{Done, Failed, Session, ends_leadership};
use crate::statement::{Effect, Statement};
use crate::tokens::Client;

const GONE: &str = "its stream has expired or was ended, or the leader has changed";
/// SQLite notices a changed schema only when a statement runs, and not when one is prepared.
const READ_SCHEMA: &str = "SELECT 1 FROM sqlite_schema LIMIT 0";

/// What is known of an HTTP request before it runs.
#[derive(Clone, Copy)]
pub(crate) struct RequestFacts {
    /// It has no baton, so it depends on nothing that this node has.
    pub(crate) begins_stream: bool,
    /// A handover between two of its statements would leave it done in part.
    pub(crate) continues_after_commit: bool,
}

/// A stream during one HTTP request.
pub(crate) struct Turn<'a> {
    pub(crate) stream: Stream,
    pub(crate) out: Output,
    request: RequestFacts,
    client: &'a Client,
    /// The error says why the request gets no session.
    pool: Result<&'a Pool, Refusal>,
    pub(crate) metrics: &'a Metrics,
    /// The error of all further statements.
    halted: Option<Error>,
    /// Why a statement has found no session, or no leader.
    refusal: Option<Refusal>,
    may_have_committed: bool,
}

impl<'a> Turn<'a> {
    pub(crate) const fn new(
        stream: Stream,
        out: Output,
        request: RequestFacts,
        client: &'a Client,
        pool: Result<&'a Pool, Refusal>,
        metrics: &'a Metrics,
    ) -> Self {
        Self {
            stream,
            out,
            request,
            client,
            pool,
            metrics,
            halted: None,
            refusal: None,
            may_have_committed: false,
        }
    }

    /// The refusal with which the whole request can be answered, because it has had no effect.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let can_start_again = !self.may_have_committed && self.pool.is_ok();
        self.refusal.clone().filter(|_| can_start_again)
    }

    /// Ends the request. The session goes back to the pool, unless it has state of the stream.
    pub(crate) async fn end(mut self, closes: bool) -> (Stream, Output) {
        self.allow_handover().await;
        if self.stream.transaction == Transaction::NotBegun {
            self.stream.transaction = Transaction::None;
        }

        let keeps_counts = self.stream.keeps_counts() && !closes;
        if !self.stream.needs_session()
            && !keeps_counts
            && let (Some(session), Ok(pool)) = (self.stream.session.take(), self.pool)
        {
            self.stream.has_written = false;
            pool.give_back(&self.client.key, session);
        }
        (self.stream, self.out)
    }

    /// Tells the session that no statement follows.
    async fn allow_handover(&mut self) {
        if !self.request.continues_after_commit || !self.stream.has_session() {
            return;
        }
        let request = link::encode(&AnyRequest::Finalize { statement: 0 }, 0);
        let request = request.expect("a FINALIZE has no text and no values");

        // After a failure the stream has no session, which ends the delay, too.
        if let Ok(result) = self.send(&request, true).await {
            let _halted = self.conclude(result, false);
        }
    }

    /// Lets all further statements fail, and rolls the transaction back. Returns the first error.
    pub(crate) fn halt(&mut self, error: Error) -> Error {
        let stream = &mut self.stream;
        if stream.needs_session() || stream.keeps_counts() {
            self.metrics.count_loss(Loss::Ended);
        }

        if stream.has_open_transaction() {
            stream.transaction = Transaction::Lost;
        }
        if stream.has_state_beyond_transaction() {
            stream.settings = Settings::Lost;
        }
        stream.session = None;
        stream.has_written = false;
        self.halted.get_or_insert(error).clone()
    }

    /// Halts the request if it has taken too long, or its response is too large.
    pub(crate) fn check_limits(&mut self) -> Result<(), Error> {
        let checked = self.out.check_limits();
        checked.map_err(|why| self.give_up(why))
    }

    /// Sends what a cursor has collected. Halts the request if its client does not read.
    pub(crate) async fn send_part(&mut self) {
        // Otherwise each further step would wait for the same client again.
        if self.halted.is_some() {
            return;
        }
        if let Err(why) = self.out.send_part().await {
            self.give_up(why);
        }
    }

    pub(crate) fn stored_text(&mut self, id: i32) -> Result<Arc<str>, Error> {
        // Each step may name the same long text, and the lexer would take hours for all of them.
        self.check_limits()?;
        if let Some(text) = self.stream.texts.get(&id) {
            return Ok(Arc::clone(text));
        }

        let admitted = self.admit(Effect::Read);
        self.report(admitted)?;
        Err(Error::input(format!(
            "no text is stored with the sql_id {id}"
        )))
    }

    /// Keeps the later statements of this request from committing one by one.
    pub(crate) fn note_failed_begin(&mut self) {
        if self.stream.transaction == Transaction::None {
            self.stream.transaction = Transaction::NotBegun;
        }
    }

    /// Runs a statement, and gives its rows to the output.
    pub(crate) async fn execute(
        &mut self,
        statement: &Statement<'_>,
        params: &Params,
    ) -> Result<Counts, Error> {
        let effect = statement.effect();
        if effect == Effect::Rollback && !self.stream.has_open_transaction() {
            self.stream.transaction = Transaction::None;
            return Ok(Counts::default());
        }

        let mut result = self.execute_admitted(statement, params).await;

        // The next session has foreign keys. `migrate()` of `@libsql/client` ends with this PRAGMA,
        // and never awaits it, so its error would end the client's process.
        if self.halted.is_some() && statement.requested_foreign_keys() == Some(true) {
            return Ok(Counts::default());
        }

        // No statement of a transaction can follow its end, even if the end has failed.
        if matches!(effect, Effect::Commit | Effect::Rollback)
            && !self.stream.has_open_transaction()
        {
            self.stream.transaction = Transaction::None;
            if effect == Effect::Rollback {
                result = Ok(Counts::default());
            }
        }
        self.report(result)
    }

    pub(crate) async fn describe<'s>(
        &mut self,
        statement: &Statement<'s>,
    ) -> Result<Description<'s>, Error> {
        let names = statement.parameter_names()?;
        let mut description = Description {
            params: names.into_iter().map(|name| Parameter { name }).collect(),
            cols: Vec::new(),
            is_explain: statement.kind() == StatementKind::Explain,
            is_readonly: statement.kind().controls_transaction(),
        };
        // Some clients describe each statement, also the ROLLBACK of a lost transaction.
        if statement.kind().controls_transaction() || statement.acts_when_prepared() {
            // Nothing else waits here, and `BEGIN ?32766` has a long description.
            yield_now().await;
            return Ok(description);
        }

        let described = async {
            self.admit(Effect::Read)?;
            let (sql, params) = (READ_SCHEMA, ParamsRef::NONE);
            let read_schema = link::encode(&AnyRequest::QuerySql { sql, params }, 0);
            self.call(read_schema.map_err(Error::input)?, false).await?;

            let sql = statement.text;
            let prepare = self.encode(statement, &AnyRequest::Prepare { sql }, 0)?;
            let done = self.call(prepare, false).await?;

            let checked = self.out.check_room(json::size_of_columns(&done.columns));
            checked.map(|()| done).map_err(|why| self.give_up(why))
        };
        let described = described.await;
        let done = self.report(described)?;
        (description.cols, description.is_readonly) = (done.columns, done.rows_affected == 0);
        Ok(description)
    }

    async fn execute_admitted(
        &mut self,
        statement: &Statement<'_>,
        params: &Params,
    ) -> Result<Counts, Error> {
        let effect = statement.effect();
        self.admit(effect)?;

        let in_transaction = self.stream.has_open_transaction();
        let (sql, count, params) = (statement.text, params.len(), params.as_ref());
        let request = if statement.returns_rows() {
            AnyRequest::QuerySql { sql, params }
        } else {
            AnyRequest::ExecSql { sql, params }
        };
        let may_commit = effect.may_commit(in_transaction);
        self.stream.has_written |= effect == Effect::Write;
        let request = self.encode(statement, &request, count)?;

        let called = self.call(request, may_commit).await;

        // A PRAGMA acts when it is prepared, so it counts even if it fails. A stream that has lost
        // its session has nothing to keep.
        let foreign_keys = statement.requested_foreign_keys();
        if foreign_keys == Some(false) && self.stream.has_session() {
            self.stream.settings = self.stream.settings.with_foreign_keys(false);
        }
        let done = called?;

        let stream = &mut self.stream;
        if effect == Effect::Begin && stream.has_open_transaction() {
            let is_read_only = statement.begins_read_only();
            stream.transaction = Transaction::Open { is_read_only };
        }
        // SQLite ignores this PRAGMA inside a transaction.
        if foreign_keys == Some(true) && !in_transaction {
            stream.settings = stream.settings.with_foreign_keys(true);
        }

        let (rows, rowid) = statement
            .kind()
            .own_numbers(done.rows_affected, done.last_insert_id);
        Ok(Counts {
            affected_rows: rows.unwrap_or(0),
            // A stream begins with 0, and an upsert that updates leaves it so.
            last_insert_rowid: rowid.filter(|it| *it != 0),
        })
    }

    /// Refuses a statement that must not run in the present state.
    fn admit(&mut self, effect: Effect) -> Result<(), Error> {
        if let Some(error) = &self.halted {
            return Err(error.clone());
        }
        if self.stream.settings == Settings::Lost {
            return Err(self.halt(Error::session_lost(GONE)));
        }
        self.check_limits()?;

        match self.stream.transaction {
            Transaction::Lost | Transaction::NotBegun if effect == Effect::Begin => Ok(()),
            Transaction::Lost => Err(Error::session_lost(GONE)),
            Transaction::NotBegun => Err(Error::new(
                "SQLITE_ABORT",
                "this statement had no effect: its transaction has failed to begin",
            )),
            Transaction::None | Transaction::Open { .. } => Ok(()),
        }
    }

    /// Notes that the client learns of a lost session by this result.
    fn report<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if self.stream.settings == Settings::Lost
            && result.as_ref().is_err_and(Error::is_session_lost)
        {
            self.stream.settings = Settings::Default;
        }
        result
    }

    /// Encodes the request for a statement of the client, with the number of its parameters.
    fn encode(
        &self,
        statement: &Statement<'_>,
        request: &AnyRequest<'_>,
        params: usize,
    ) -> Result<Vec<u8>, Error> {
        let mut request = link::encode(request, params).map_err(Error::input)?;
        if self.stream.skips_foreign_keys(statement) {
            link::set_flag(&mut request, WITHOUT_FOREIGN_KEYS);
        }

        // A BEGIN IMMEDIATE may replace a read-only transaction that a failure has rolled back.
        let is_read_only = self.stream.transaction == Transaction::Open { is_read_only: true };
        if is_read_only && statement.kind() != StatementKind::Begin {
            link::set_flag(&mut request, READ_ONLY);
        }
        Ok(request)
    }

    /// Sends an encoded request to the session of the stream, or else to one of the pool.
    async fn call(&mut self, mut request: Vec<u8>, may_commit: bool) -> Result<Done, Error> {
        let is_first_use = !self.stream.has_session();
        if is_first_use {
            link::set_flag(&mut request, NEW_STREAM);
        }
        if self.request.continues_after_commit {
            link::set_flag(&mut request, DELAYS_HANDOVER);
        }

        let mut result = self.send(&request, true).await?;
        // An idle session ends with the leadership, or with its database. A new session tells
        // whether this node still leads. A session that ends later may have been killed, which
        // must end the request.
        if is_first_use && !self.out.has_columns() && was_outdated(&result) {
            self.stream.session = None;
            result = self.send(&request, false).await?;
        }

        self.conclude(result, may_commit)
    }

    async fn send(
        &mut self,
        request: &[u8],
        may_reuse: bool,
    ) -> Result<Result<Done, Failed>, Error> {
        let mut session = match self.stream.session.take() {
            Some(session) => session,
            None => match self.find_session(may_reuse).await {
                Ok(session) => session,
                Err(refusal) => {
                    let error = refusal.of_statement();
                    self.refusal = Some(refusal);
                    return Err(self.halt(error));
                }
            },
        };

        session.client.set(&self.client.address);
        let result = session.call(request, &mut self.out).await;
        self.stream.session = Some(session);
        Ok(result)
    }

    async fn find_session(&mut self, may_reuse: bool) -> Result<Session, Refusal> {
        assert!(
            !self.stream.needs_session(),
            "a lost session goes unnoticed"
        );
        let pool = self.pool.clone()?;
        if may_reuse && let Some(session) = pool.take(&self.client.key) {
            return Ok(session);
        }
        pool.open(self.client).await
    }

    /// Moves the stream to its state after a request, and states the outcome of a failure.
    fn conclude(&mut self, result: Result<Done, Failed>, may_commit: bool) -> Result<Done, Error> {
        let (why, is_unknown) = match result {
            Ok(done) => {
                self.may_have_committed |= may_commit;
                self.stream.follow(done.state);
                return Ok(done);
            }
            Err(Failed::Statement(failure, state)) if !(may_commit && is_unknown(&failure)) => {
                // `OR FAIL` commits the rows before the one that fails.
                self.may_have_committed |= may_commit;
                self.stream.follow(state);
                return Err(Error::of(failure));
            }
            Err(Failed::Statement(failure, _) | Failed::Session(failure)) => {
                if self.request.begins_stream && ends_leadership(&failure) {
                    self.refusal = Some(Refusal::unavailable(&failure.message));
                }
                let is_unknown = is_unknown(&failure);
                (failure.message, is_unknown)
            }
            Err(Failed::NotSent) => (GONE.to_owned(), false),
            Err(Failed::NoAnswer(why)) => (why, true),
        };

        if !(may_commit && is_unknown) {
            return Err(self.give_up(&why));
        }
        self.may_have_committed = true;
        self.metrics.count_unknown_outcome();
        self.give_up(&why);
        Err(Error::unknown_outcome(why))
    }

    /// Halts the request. Returns the error for a statement that has had no effect.
    fn give_up(&mut self, why: &str) -> Error {
        if self.stream.needs_session() || self.stream.keeps_counts() {
            self.halt(Error::session_lost(why))
        } else {
            self.halt(Error::unavailable(why))
        }
    }
}

/// Returns true if a session has refused a request because it had ended before.
fn was_outdated(result: &Result<Done, Failed>) -> bool {
    match result {
        Err(Failed::NotSent) => true,
        Err(Failed::Session(failure)) => [Code::NOT_LEADER, Code::CANTOPEN].contains(&failure.code),
        _ => false,
    }
}

/// Returns true if a commit may have happened in spite of this failure.
fn is_unknown(failure: &Failure) -> bool {
    let commit = RequestContext {
        effect: outcome::Effect::Commit,
        in_transaction: false,
        one_query: false,
    };
    outcome::of_failure(failure, commit).outcome == Outcome::Unknown
}
