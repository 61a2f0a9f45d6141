//! The plan of a statement: its requests and its possible effect.

use std::borrow::Cow;

use dqlite_proto::ServerClass;
use dqlite_proto::outcome::{Call, Effect};
use dqlite_proto::session::Progress;
use dqlite_proto::sql::{Statement, StatementKind, Tokens};

use crate::circuit_breaker::Fingerprint;
use crate::consistency::Consistency;
use crate::error::{Error, Result};
use crate::statement::params::Params;
use crate::statement::parse::only_statement;
use crate::statement::prepared_cache::{Advice, Cache};
use crate::transaction_state::TransactionState;

/// A statement that is ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Plan<'s> {
    pub(super) sql: Cow<'s, str>,
    pub(super) params: dqlite_proto::Params,
    pub(super) route: Route,
    pub(super) kind: StatementKind,
    pub(super) call: Call,
    /// True for `ON CONFLICT .. DO UPDATE`, which may update a row instead of inserting one.
    is_upsert: bool,
    is_cacheable: bool,
    /// `Linearizable` if a barrier precedes the first request.
    pub(super) consistency: Consistency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// `EXEC_SQL`.
    Exec,
    /// `QUERY_SQL`.
    Query,
    /// PREPARE, then EXEC or QUERY.
    Prepare { rows: bool, keep: bool },
    /// EXEC or QUERY of a prepared statement.
    Run { rows: bool, id: u32 },
    /// Several statements in one request.
    Batch,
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
        let statement = only_statement(text)?;
        check_server_support(&statement, state, class.unwrap_or_default())?;
        let mut values = dqlite_proto::Params::new();
        params.write(&statement.parameters, &mut values)?;
        let optimizes = statement
            .pragma
            .is_some_and(|p| p.is("optimize") && !p.has_value);
        let route = match statement.returns_rows() {
            _ if optimizes => Route::Exec,
            // PREPARE reports the true reason of a failure, which matters for writes.
            true if statement.returning => Route::Prepare {
                rows: true,
                keep: false,
            },
            true => Route::Query,
            false => Route::Exec,
        };
        // The plain form blocks servers if it has work to do.
        let sql = if optimizes {
            "PRAGMA optimize=0x10002"
        } else {
            text
        };
        Ok(Self {
            sql: Cow::Borrowed(sql),
            params: values,
            route,
            kind: statement.kind,
            call: Call {
                // RELEASE of the outermost savepoint commits. Only transactions of this crate are
                // known here, so a savepoint without one counts as the outermost.
                effect: statement.effect(state != TransactionState::None),
                in_transaction: state.is_open(),
                one_query: route == Route::Query,
            },
            is_upsert: statement.kind == StatementKind::Insert && is_upsert(text),
            is_cacheable: statement.is_preparable(),
            consistency: Consistency::Leader,
        })
    }

    /// Sends the statements of a transaction as one request; see [`dqlite_proto::batch`]. The
    /// outcome is that of a single write.
    pub(crate) const fn batch(text: String, statements: dqlite_proto::Params) -> Self {
        Self {
            sql: Cow::Owned(text),
            params: statements,
            route: Route::Batch,
            kind: StatementKind::Other,
            call: Call {
                effect: Effect::Write,
                in_transaction: false,
                one_query: false,
            },
            is_upsert: false,
            is_cacheable: false,
            consistency: Consistency::Leader,
        }
    }

    /// Uses a prepared statement if the text is used repeatedly.
    pub(crate) fn with(mut self, cache: &mut Cache) -> Self {
        if !self.is_cacheable {
            return self;
        }
        let rows = self.route != Route::Exec;
        self.route = match cache.advise(&self.sql) {
            Advice::Text => self.route,
            Advice::Prepare => Route::Prepare { rows, keep: true },
            Advice::Run(id) => Route::Run { rows, id },
        };
        self.call.one_query &= self.route == Route::Query;
        self
    }

    /// Sends a barrier in front of the first request. A PREPARE needs it, too: it reads the schema.
    pub(crate) const fn add_barrier(&mut self) {
        self.consistency = Consistency::Linearizable;
    }

    /// Copies the SQL text.
    pub(crate) fn into_owned(self) -> Plan<'static> {
        Plan {
            sql: Cow::Owned(self.sql.into_owned()),
            ..self
        }
    }

    /// The possible effect of the statement.
    pub(crate) const fn effect(&self) -> Effect {
        self.call.effect
    }

    /// The key for the circuit breaker; `None` for statements that cannot crash a server.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        let harmless = self.kind.controls_transaction();
        (!harmless).then(|| Fingerprint::of(&self.sql, self.params.len()))
    }

    /// Returns true if the statement may update a row instead of inserting one.
    pub(crate) const fn is_upsert(&self) -> bool {
        self.is_upsert
    }

    /// The SQL text.
    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    /// Returns true if it needs a fence at the consistency level `linearizable`.
    pub(crate) fn needs_fence(&self) -> bool {
        dqlite_proto::fence::is_needed(self.kind, self.effect(), &self.sql)
    }

    /// Returns true if the SQL of the caller begins a transaction or savepoint.
    pub(crate) const fn begins(&self) -> bool {
        matches!(self.kind, StatementKind::Begin | StatementKind::Savepoint)
    }

    /// Rejects SQL that would begin or end a transaction behind an open
    /// [`Transaction`](crate::Transaction).
    pub(crate) fn check_control(&self, state: TransactionState) -> Result<()> {
        let controls = matches!(
            self.kind,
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
pub(crate) fn check_server_support(
    statement: &Statement<'_>,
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
