//! The plan of a statement: its requests and its possible effect.

use std::sync::Arc;

use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session::Progress;
use dqlite_proto::sql::{self, StatementKind, Tokens};
use dqlite_proto::{ServerClass, Session};

use crate::consistency::Consistency;
use crate::error::{Error, Result};
use crate::statement::params::Params;
use crate::statement::parse::{Form, Statement, only_statement};
use crate::statement::prepared_cache::{Advice, Cache};
use crate::statement::transaction_state::TransactionState;
use crate::support::circuit_breaker::Fingerprint;

/// A statement that is ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Plan<'s> {
    pub(super) statement: Statement<'s>,
    /// Shared with the copy that a call keeps for another session.
    pub(super) params: Arc<dqlite_proto::Params>,
    pub(super) route: Route,
    /// True if the statement may stay prepared in the session that runs it.
    pub(super) uses_cache: bool,
    pub(super) call: RequestContext,
    /// `Linearizable` if a barrier precedes the first request.
    pub(super) consistency: Consistency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// One request with the text.
    Text,
    /// The same, after a PREPARE for the cache whose reply the statement does not wait for.
    TextAndPrepare,
    /// PREPARE, then EXEC or QUERY. With `keep`, the statement stays in the cache.
    Prepare { keep: bool },
    /// EXEC or QUERY of the prepared statement with this id.
    Run(u32),
}

impl<'s> Plan<'s> {
    /// Chooses the requests for a statement. Returns an error if it must not be sent.
    pub(crate) fn new(
        text: &'s str,
        params: impl Params,
        state: TransactionState,
        class: Option<ServerClass>,
    ) -> Result<Self> {
        state.check()?;
        let parsed = only_statement(text)?;
        check_server_support(&parsed, state, class.unwrap_or_default())?;
        let mut values = dqlite_proto::Params::new();
        params.write(&parsed.parameters, &mut values)?;
        let mut statement = Statement::new(text, &parsed);
        match parsed.pragma.filter(|pragma| pragma.is("optimize")) {
            Some(pragma) if pragma.has_value => statement.form = Form::Query,
            // The plain PRAGMA blocks upstream servers if it has work to do.
            Some(_) => statement.sql = "PRAGMA optimize=0x10002".into(),
            None => {}
        }
        Ok(Self::of(statement, values, state))
    }

    /// Chooses the requests for a statement that is checked already.
    pub(crate) fn of(
        statement: Statement<'s>,
        params: dqlite_proto::Params,
        state: TransactionState,
    ) -> Self {
        Self {
            call: RequestContext {
                // RELEASE of the outermost savepoint commits. Only transactions of this crate are
                // known here, so a savepoint without one counts as the outermost.
                effect: statement.effect(state != TransactionState::None),
                in_transaction: state.is_open(),
                one_query: statement.is_query(),
            },
            statement,
            params: Arc::new(params),
            route: Route::Text,
            uses_cache: false,
            consistency: Consistency::Leader,
        }
    }

    /// Uses a prepared statement if the text is used repeatedly.
    pub(crate) const fn cached(mut self) -> Self {
        self.uses_cache = self.statement.is_preparable;
        self
    }

    /// Chooses the requests for the session that has this cache.
    pub(crate) fn for_session(mut self, session: &Session, cache: &mut Cache) -> Self {
        let advice = if self.uses_cache {
            cache.advise(self.sql())
        } else {
            Advice::Text
        };

        // An upstream server reports the true reason of a failure only for a PREPARE. That matters
        // for writes.
        let needs_prepare = self.statement.returning && !session.aborts_transactions();
        self.route = match advice {
            Advice::Run(id) => Route::Run(id),
            Advice::Text if needs_prepare => Route::Prepare { keep: false },
            Advice::Prepare if needs_prepare => Route::Prepare { keep: true },
            Advice::Text => Route::Text,
            Advice::Prepare => Route::TextAndPrepare,
        };

        let is_text = matches!(self.route, Route::Text | Route::TextAndPrepare);
        self.call.one_query = self.statement.is_query() && is_text;
        self
    }

    /// Checks the plan for a new session, whose server may be of another class.
    pub(crate) fn check_for_session(
        &self,
        state: TransactionState,
        class: Option<ServerClass>,
    ) -> Result<()> {
        if !matches!(self.statement.form, Form::Batch) {
            let parsed = only_statement(self.sql())?;
            check_server_support(&parsed, state, class.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Sends a barrier in front of the first request, even a PREPARE, which reads the schema.
    pub(crate) const fn add_barrier(&mut self) {
        self.consistency = Consistency::Linearizable;
    }

    pub(crate) fn has_barrier(&self) -> bool {
        self.consistency == Consistency::Linearizable
    }

    /// Returns true if the statement returns rows and changes nothing.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_read(&self) -> bool {
        self.statement.is_query() && self.effect() == Effect::Read
    }

    /// Copies the SQL text.
    pub(crate) fn into_owned(self) -> Plan<'static> {
        Plan {
            statement: self.statement.into_owned(),
            ..self
        }
    }

    /// The possible effect of the statement.
    pub(crate) const fn effect(&self) -> Effect {
        self.call.effect
    }

    pub(crate) const fn call(&self) -> RequestContext {
        self.call
    }

    pub(crate) const fn kind(&self) -> StatementKind {
        self.statement.kind
    }

    /// The key for the circuit breaker; `None` for statements that cannot crash a server.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        self.statement.fingerprint(self.params.len())
    }

    /// Returns true if the statement may update a row instead of inserting one.
    pub(crate) fn is_upsert(&self) -> bool {
        self.statement.kind == StatementKind::Insert && is_upsert(self.sql())
    }

    /// The SQL text.
    pub(crate) fn sql(&self) -> &str {
        &self.statement.sql
    }

    /// Returns true if the statement needs a fence at the consistency level `linearizable`.
    pub(crate) fn needs_fence(&self) -> bool {
        self.statement.needs_fence()
    }

    /// Rejects SQL that would begin or end a transaction behind an open
    /// [`Transaction`](crate::Transaction).
    pub(crate) fn check_control(&self, state: TransactionState) -> Result<()> {
        let controls = matches!(
            self.statement.kind,
            StatementKind::Begin | StatementKind::Commit | StatementKind::Rollback
        );
        if controls && state.is_open() {
            let text = "end this transaction with commit() or rollback(), not with SQL";
            return Err(Error::usage(text));
        }
        Ok(())
    }

    /// The error if the connection was already lost.
    pub(crate) fn not_sent(&self, error: Error) -> Error {
        error.after_loss(Progress::Unsent, self.call)
    }
}

/// Returns true if the statement may update a row instead of inserting one.
pub(crate) fn is_upsert(text: &str) -> bool {
    let mut after_do = false;
    Tokens::new(text.as_bytes()).any(|token| {
        let found = after_do && token.is("UPDATE");
        after_do = token.is("DO");
        found
    })
}

/// Rejects statements that would damage a server of this class.
fn check_server_support(
    statement: &sql::Statement<'_>,
    state: TransactionState,
    class: ServerClass,
) -> Result<()> {
    let early = matches!(class, ServerClass::A | ServerClass::B);
    if statement.returning && !class.has_returning() && !(early && state != TransactionState::None)
    {
        return Err(Error::usage(
            "RETURNING would damage this server, which is older than 1.18.2; \
             a column of that name must be quoted",
        ));
    }
    let pragma = |name| statement.pragma.is_some_and(|p| p.is(name) && p.has_value);
    let checkpoint = statement.pragma.is_some_and(|p| p.is("wal_checkpoint"));
    if early && (statement.kind == StatementKind::Attach || pragma("journal_mode") || checkpoint) {
        return Err(Error::usage(
            "this statement would damage this server, which is older than 1.15",
        ));
    }
    Ok(())
}
