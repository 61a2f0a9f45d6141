//! What a client needs to know about a statement, and the request that carries the statement. The
//! Rust and Python clients share this type. No I/O.

use std::borrow::Cow;

use dqlite_proto::outcome::Effect;
use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::wait::Wait;
use dqlite_proto::{Params, Request, batch, fence};

use crate::error::{Error, Result};
use crate::support::circuit_breaker::Fingerprint;

/// The request that carries a statement.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    /// None is needed: the text has only blanks and comments.
    Empty,
    /// `EXEC_SQL`, or EXEC if the statement is prepared.
    Exec,
    /// `QUERY_SQL`, or QUERY if the statement is prepared.
    Query,
    /// BATCH, with all statements of a transaction.
    Batch,
    /// WAIT, which fails like a statement that reads.
    Wait(Wait),
}

/// The facts about a statement that follow from its text.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Clone, Debug)]
pub struct Statement<'s> {
    /// The text that is sent.
    pub sql: Cow<'s, str>,
    /// The request that carries the statement.
    pub form: Form,
    /// The kind; `Other` for forms without a verb.
    pub kind: StatementKind,
    /// True if the statement has a RETURNING clause.
    pub returning: bool,
    /// True if the statement may change something.
    pub may_write: bool,
    /// True if the statement may stay prepared.
    pub is_preparable: bool,
    or_rollback: bool,
    effect: Effect,
    nested_effect: Effect,
}

impl<'s> Statement<'s> {
    /// Keeps the facts of `parsed`, which is the only statement in `sql`.
    pub fn new(sql: impl Into<Cow<'s, str>>, parsed: &sql::Statement<'_>) -> Self {
        Self {
            sql: sql.into(),
            form: if parsed.is_query() {
                Form::Query
            } else {
                Form::Exec
            },
            kind: parsed.kind,
            returning: parsed.returning,
            may_write: parsed.may_write(),
            is_preparable: parsed.is_preparable(),
            or_rollback: parsed.or_rollback,
            effect: parsed.effect(false),
            nested_effect: parsed.effect(true),
        }
    }

    /// A statement without a text. A batch has the outcome of a single write.
    pub const fn of_form(form: Form) -> Self {
        let may_write = matches!(form, Form::Batch);
        let effect = if may_write {
            Effect::Write
        } else {
            Effect::Read
        };
        Self {
            sql: Cow::Borrowed(""),
            form,
            kind: StatementKind::Other,
            returning: false,
            may_write,
            is_preparable: false,
            or_rollback: false,
            effect,
            nested_effect: effect,
        }
    }

    /// Joins the statements of a transaction. Returns the parameters of the BATCH request, too,
    /// unless the statements must be sent one by one.
    pub fn batch<'a>(
        mut parts: impl Iterator<Item = (&'a Statement<'a>, &'a Params)> + Clone,
    ) -> (Self, Option<Params>) {
        let texts: Vec<_> = parts.clone().map(|(one, _)| &*one.sql).collect();
        let (mut whole, mut all) = (Self::of_form(Form::Batch), Params::new());
        whole.sql = texts.join("; ").into();
        let fits = batch::may_group(parts.clone().map(|(one, _)| (one.kind, one.or_rollback)))
            // A session adapts such calls to its leader, but not inside a BATCH.
            && !sql::calls_lock_function(&whole.sql)
            && parts.all(|(one, params)| batch::push_statement(&mut all, &one.sql, params).is_ok())
            && all.as_ref().size(1) < batch::REQUEST_BYTES_MAX;
        (whole, fits.then_some(all))
    }

    /// The request that runs the statement: by its `id` if it is prepared, else by its text.
    #[inline]
    pub fn request<'a>(&'a self, id: Option<u32>, params: &'a Params) -> Request<'a> {
        let (sql, params) = (&*self.sql, params.as_ref());
        match (self.form, id) {
            (Form::Batch, _) => Request::Batch { statements: params },
            (Form::Wait(wait), _) => wait.request(),
            (Form::Query, None) => Request::QuerySql { sql, params },
            (Form::Query, Some(statement)) => Request::Query { statement, params },
            (Form::Exec | Form::Empty, None) => Request::ExecSql { sql, params },
            (Form::Exec | Form::Empty, Some(statement)) => Request::Exec { statement, params },
        }
    }

    /// Returns true if the statement is sent as a query.
    pub const fn is_query(&self) -> bool {
        matches!(self.form, Form::Query)
    }

    /// The effect on the database; `is_nested` if a transaction stays open after the statement.
    pub const fn effect(&self, is_nested: bool) -> Effect {
        if is_nested {
            self.nested_effect
        } else {
            self.effect
        }
    }

    /// Returns true if the statement needs a fence to be linearizable outside a transaction.
    pub fn needs_fence(&self) -> bool {
        !self.sql.is_empty() && fence::is_needed(self.kind, self.effect, &self.sql)
    }

    /// The key for the circuit breaker; `None` for statements that cannot crash a server.
    pub fn fingerprint(&self, parameters: usize) -> Option<Fingerprint> {
        let is_harmless = self.sql.is_empty() || self.kind.controls_transaction();
        (!is_harmless).then(|| Fingerprint::of(&self.sql, parameters))
    }

    pub(crate) fn into_owned(self) -> Statement<'static> {
        let sql = Cow::Owned(self.sql.into_owned());
        Statement { sql, ..self }
    }
}

/// Returns the only statement of a text, or an error of kind Usage.
pub(crate) fn only_statement(text: &str) -> Result<sql::Statement<'_>> {
    let mut statements = sql::statements(text);
    let Some(first) = statements.next() else {
        return Err(Error::usage("the text contains no statement"));
    };
    if statements.next().is_some() {
        return Err(Error::usage(
            "the text contains several statements; run one at a time, or use execute_batch",
        ));
    }
    Ok(first)
}
