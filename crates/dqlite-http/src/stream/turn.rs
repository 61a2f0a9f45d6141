//! Runs the statements of one HTTP request on a stream, by the rules of the parent module.

use std::sync::Arc;

use dqlite_proto::outcome::{self, RequestContext};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure, FailureKind, Outcome, Params};

use super::{Settings, Stream, Transaction};
use crate::error::{Error, Refusal};
use crate::json::{self, Column, Counts, Description, Parameter};
use crate::metrics::Metrics;
use crate::output::Output;
use crate::session::{Execution, Mode, Session};
use crate::statement::{Effect, Statement};

const GONE: &str = "its stream has expired or was ended, or the leader has changed";

/// A stream during one HTTP request.
pub(crate) struct Turn<'a> {
    pub(crate) stream: Stream,
    pub(crate) out: Output,
    /// The error says why the request has no session.
    session: Result<&'a mut dyn Session, Refusal>,
    pub(crate) metrics: &'a Metrics,
    /// The error of all further statements.
    halted: Option<Error>,
    /// The request has begun without state in a session, so the next leader could run it, too.
    can_move: bool,
    /// Why a statement has found no leader.
    refusal: Option<Refusal>,
    may_have_committed: bool,
    begun: Begun,
}

/// The last transaction that a request has begun.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Begun {
    None,
    Reading,
    Writing,
}

impl<'a> Turn<'a> {
    pub(crate) fn new(
        stream: Stream,
        out: Output,
        mut session: Result<&'a mut dyn Session, Refusal>,
        metrics: &'a Metrics,
    ) -> Self {
        let can_move = !stream.needs_session();
        assert!(can_move || session.is_ok(), "a lost session goes unnoticed");
        if can_move && let Ok(session) = &mut session {
            session.set_counters(stream.counters);
        }

        Self {
            stream,
            out,
            session,
            metrics,
            halted: None,
            can_move,
            refusal: None,
            may_have_committed: false,
            begun: Begun::None,
        }
    }

    /// The refusal with which the whole request can be answered, because it has had no effect.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.refusal.clone().filter(|_| !self.may_have_committed)
    }

    /// The transaction that this request has begun, if it is still open.
    pub(crate) const fn own_transaction(&self) -> Begun {
        if self.stream.has_open_transaction() {
            self.begun
        } else {
            Begun::None
        }
    }

    pub(crate) fn end(mut self) -> (Stream, Output) {
        if let Ok(session) = self.session {
            session.end_request();
        }
        if self.stream.transaction == Transaction::NotBegun {
            self.stream.transaction = Transaction::None;
        }
        (self.stream, self.out)
    }

    /// Lets all further statements fail, and rolls the transaction back. Returns the first error.
    pub(crate) fn halt(&mut self, error: Error) -> Error {
        self.stream.lose_session(self.metrics);
        self.halted.get_or_insert(error).clone()
    }

    /// Halts the request if it has taken too long, or its response is too large.
    pub(crate) fn check_limits(&mut self) -> Result<(), Error> {
        let checked = self.out.check_limits();
        checked.map_err(|why| self.give_up(why))
    }

    /// Sends what a cursor has collected. Halts the request if its client does not read.
    pub(crate) fn send_parts(&mut self) {
        // Otherwise each further step would wait for the same client again.
        if self.halted.is_some() {
            return;
        }
        if let Err(why) = self.out.send_parts() {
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
    pub(crate) fn execute(
        &mut self,
        statement: &Statement<'_>,
        params: &Params,
    ) -> Result<Counts, Error> {
        let effect = statement.effect();
        if effect == Effect::Rollback && !self.stream.has_open_transaction() {
            self.stream.transaction = Transaction::None;
            return Ok(Counts::default());
        }

        let mut result = self.execute_admitted(statement, params);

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

    /// Writes the description of a statement.
    pub(crate) fn describe(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let names = statement.described_parameters()?;
        let mut description = Description {
            params: names.into_iter().map(|name| Parameter { name }).collect(),
            cols: Vec::new(),
            is_explain: statement.kind() == StatementKind::Explain,
            is_readonly: statement.kind().controls_transaction(),
        };
        // Some clients describe each statement, also the ROLLBACK of a lost transaction.
        if statement.kind().controls_transaction() || statement.acts_when_prepared() {
            json::description(&mut self.out.bytes, &description);
            return Ok(());
        }

        let prepared = self.admit(Effect::Read).and_then(|()| {
            statement.check_text()?;
            let mode = self.mode_of(statement);
            self.call(false, |session, _| session.describe(statement.text, mode))
        });
        let prepared = self.report(prepared)?;

        for (name, declared) in &prepared.columns {
            let column = Column::from((name.as_str(), declared.as_deref()));
            description.cols.push(column);
        }
        description.is_readonly = prepared.is_read_only;
        let size = json::size_of_long_columns(description.cols.iter().copied());
        let checked = self.out.check_room(size).map_err(|why| self.give_up(why));
        self.report(checked)?;

        json::description(&mut self.out.bytes, &description);
        Ok(())
    }

    fn execute_admitted(
        &mut self,
        statement: &Statement<'_>,
        params: &Params,
    ) -> Result<Counts, Error> {
        let effect = statement.effect();
        self.admit(effect)?;
        statement.check_text()?;

        let in_transaction = self.stream.has_open_transaction();
        let execution = Execution {
            sql: statement.text,
            params: params.as_ref(),
            returns_rows: statement.returns_rows(),
            mode: self.mode_of(statement),
        };
        let may_commit = effect.may_commit(in_transaction);
        let called = self.call(may_commit, |session, out| session.execute(&execution, out));
        self.begun = match (effect, self.begun) {
            // A BEGIN may also replace a transaction that a failure has rolled back.
            (Effect::Begin, _) if called.is_ok() => Begun::Reading,
            (Effect::Savepoint, _) if !in_transaction => Begun::Reading,
            (Effect::Write, Begun::Reading) => Begun::Writing,
            (_, begun) => begun,
        };

        // A PRAGMA acts when it is prepared, so it counts even if it fails. A stream that has lost
        // its session has nothing to keep.
        let foreign_keys = statement.requested_foreign_keys();
        if foreign_keys == Some(false) && self.stream.has_session() {
            self.stream.settings = self.stream.settings.with_foreign_keys(false);
        }
        called?;

        let stream = &mut self.stream;
        if effect == Effect::Begin && stream.has_open_transaction() {
            let is_read_only = statement.begins_read_only();
            stream.transaction = Transaction::Open { is_read_only };
        }
        // SQLite ignores this PRAGMA inside a transaction.
        if foreign_keys == Some(true) && !in_transaction {
            stream.settings = stream.settings.with_foreign_keys(true);
        }

        let (changes, rowid) = (stream.counters.changes, stream.counters.last_insert_id);
        let (rows, rowid) =
            (statement.kind()).own_numbers(changes.unwrap_or(0), rowid.unwrap_or(0));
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
            let error = match self.stream.transaction {
                Transaction::Killed => Error::killed(),
                _ => Error::session_lost(GONE),
            };
            return Err(self.halt(error));
        }
        let checked = self.out.check_limits_of_statement();
        checked.map_err(|why| self.give_up(why))?;

        match self.stream.transaction {
            _ if effect == Effect::Begin => Ok(()),
            Transaction::Lost => Err(Error::session_lost(GONE)),
            Transaction::Killed => Err(Error::killed()),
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

    fn mode_of(&self, statement: &Statement<'_>) -> Mode {
        let is_read_only = self.stream.transaction == Transaction::Open { is_read_only: true };
        Mode {
            skips_foreign_keys: self.stream.skips_foreign_keys(statement),
            // A BEGIN IMMEDIATE may replace a read-only transaction that a failure has rolled back.
            is_read_only: is_read_only && statement.kind() != StatementKind::Begin,
        }
    }

    /// Lets the session do some work, and moves the stream to its state after that.
    fn call<T>(
        &mut self,
        may_commit: bool,
        work: impl FnOnce(&mut dyn Session, &mut Output) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let session = match &mut self.session {
            Ok(session) if session.has_ended() => return Err(self.give_up(GONE)),
            Ok(session) => session,
            Err(refusal) => {
                let error = refusal.of_statement();
                return Err(self.halt(error));
            }
        };

        match work(*session, &mut self.out) {
            Ok(done) => {
                self.may_have_committed |= may_commit;
                self.stream.follow(session.state());
                Ok(done)
            }
            Err(failure) => {
                self.out.discard_rows();
                Err(self.conclude(failure, may_commit))
            }
        }
    }

    /// States the outcome of a failure.
    fn conclude(&mut self, failure: Failure, may_commit: bool) -> Error {
        if may_commit && is_unknown(&failure) {
            self.may_have_committed = true;
            self.metrics.count_unknown_outcome();
            self.stream.counters = self.stream.counters.after_unknown_write();
            self.give_up(&failure.message);
            return Error::unknown_outcome(failure.message);
        }

        if failure.kind() == FailureKind::Killed {
            return self.halt(Error::killed());
        }

        // A limit of the request interrupts the statement, which then commits nothing.
        if failure.code == Code::INTERRUPT
            && let Some(why) = self.out.cause_of_failure()
        {
            return self.give_up(why);
        }

        let ends_leadership = [Code::NOT_LEADER, Code::LEADERSHIP_LOST].contains(&failure.code);
        if ends_leadership && self.can_move {
            self.refusal = Some(Refusal::unavailable(&failure.message));
        }
        if ends_leadership || failure.has_ended_session() {
            return self.give_up(&failure.message);
        }

        // `OR FAIL` commits the rows before the one that fails.
        self.may_have_committed |= may_commit;
        if let Ok(session) = &self.session {
            self.stream.follow(session.state());
        }
        Error::of(failure)
    }

    /// Halts the request. Returns the error for a statement that has had no effect.
    fn give_up(&mut self, why: &str) -> Error {
        if self.stream.is_killed() {
            self.halt(Error::killed())
        } else if self.stream.needs_session() {
            self.halt(Error::session_lost(why))
        } else {
            self.halt(Error::unavailable(why))
        }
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
