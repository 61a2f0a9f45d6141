//! Multi-row INSERT for `executemany`.
//!
//! One execution costs the server far more than one more row in it. If the text is a plain INSERT
//! of one row, a second statement inserts many rows at once, and the remaining rows go one by one.
//! Nothing is sent behind a multi-row insert before it is answered. If it is refused, its rows are
//! sent again one by one, to find the row that caused the error.

use std::collections::VecDeque;

use dqlite_proto::sql::{Token, TokenKind, Tokens};
use dqlite_proto::transaction_status::PROBE;
use dqlite_proto::{Failure, Params, ParamsRef, Request, ServerClass, Session, Ticket, Violation};
use pyo3::PyErr;

use crate::statement::Statement;

/// The maximum number of values in one execution. SQLite needs much more time to compile statements
/// with more.
const MAX_VALUES: usize = 1024;
/// The same for servers that accept no more parameters.
const MAX_VALUES_OLD_SERVERS: usize = 255;
/// With fewer rows than this, a multi-row statement does not pay.
const MIN_ROWS: usize = 8;
/// Rows with more bytes than this go one by one, because their size dominates the cost.
pub(crate) const MAX_BYTES: usize = 256 << 10;

/// A statement that inserts many rows at once.
pub(crate) struct MultiRowInsert {
    sql: String,
    rows: usize,
    prepare: Option<Ticket>,
    id: Option<u32>,
    /// The outstanding execution, and its sets of parameters.
    due: Option<Ticket>,
    sets: Vec<Params>,
    /// The values of all its rows.
    values: Params,
}

/// The rows of a refused multi-row insert, which are sent again one by one.
pub(crate) struct RowByRowRetry {
    /// The error of the multi-row insert.
    pub(crate) error: PyErr,
    /// The index of the first of its sets.
    pub(crate) first: usize,
    /// The failure of the multi-row insert, if the node has aborted the transaction for it.
    pub(crate) aborted_by: Option<Failure>,
    /// The number of sets that are not answered yet.
    pub(crate) left: usize,
    pub(crate) probe: RetryProbe,
}

/// The [`PROBE`] in front of these rows. It gives them a new transaction, which the caller rolls
/// back, if the refusal has ended the old one.
pub(crate) enum RetryProbe {
    NotSent,
    Pending(Ticket),
    Answered,
}

impl RowByRowRetry {
    /// Queues the probe, unless that has been done.
    pub(crate) fn queue_probe(&mut self, session: &mut Session) -> Result<(), Violation> {
        if matches!(self.probe, RetryProbe::NotSent) {
            let (sql, params) = (PROBE, ParamsRef::NONE);
            self.probe = RetryProbe::Pending(session.queue(&Request::ExecSql { sql, params })?);
        }
        Ok(())
    }

    /// Returns true if a row may have failed only because the earlier changes of the transaction
    /// are gone.
    pub(crate) fn is_misled_by(&self, failure: &Failure) -> bool {
        self.aborted_by
            .as_ref()
            .is_some_and(|first| first != failure)
    }

    /// Returns true if this ticket belongs to the probe, which is answered then.
    pub(crate) fn takes_probe_reply(&mut self, ticket: Ticket) -> bool {
        let answers = self.ticket() == Some(ticket);
        if answers {
            self.probe = RetryProbe::Answered;
        }
        answers
    }

    /// The ticket of the probe, if it is outstanding.
    pub(crate) const fn ticket(&self) -> Option<Ticket> {
        match self.probe {
            RetryProbe::Pending(ticket) => Some(ticket),
            RetryProbe::NotSent | RetryProbe::Answered => None,
        }
    }
}

impl MultiRowInsert {
    /// Returns the multi-row form of a statement, if there is one.
    pub(crate) fn of(statement: &Statement, class: Option<ServerClass>) -> Option<Self> {
        let values_max = match class {
            Some(class) if class.has_large_params() => MAX_VALUES,
            _ => MAX_VALUES_OLD_SERVERS,
        };
        let width = statement.names().len();
        let rows = values_max.checked_div(width)?;
        if rows < MIN_ROWS {
            return None;
        }
        let head = row_at(statement.sql().as_bytes(), width)?;
        let row = format!("(?{})", ",?".repeat(width.saturating_sub(1)));
        let rest = format!(",{row}").repeat(rows.saturating_sub(1));
        Some(Self {
            sql: format!("{}{row}{rest}", statement.sql().get(..head)?),
            rows,
            prepare: None,
            id: None,
            due: None,
            sets: Vec::new(),
            values: Params::new(),
        })
    }

    /// The number of rows in one execution.
    pub(crate) const fn rows(&self) -> usize {
        self.rows
    }

    /// Queues an execution with the first of these sets, and keeps them. The first call queues the
    /// PREPARE request instead. Returns true if an execution was queued.
    pub(crate) fn queue(
        &mut self,
        session: &mut Session,
        sets: &mut VecDeque<Params>,
    ) -> Result<bool, Violation> {
        let Some(statement) = self.id else {
            self.prepare = Some(session.queue(&Request::Prepare { sql: &self.sql })?);
            return Ok(false);
        };
        self.values.clear();
        for set in sets.iter().take(self.rows) {
            self.values.extend(set);
        }
        let params = self.values.as_ref();
        self.due = Some(session.queue(&Request::Exec { statement, params })?);
        self.sets.clear();
        self.sets.extend(sets.drain(..self.rows.min(sets.len())));
        Ok(true)
    }

    /// Returns true if this ticket belongs to its PREPARE request.
    pub(crate) fn prepares(&mut self, ticket: Ticket) -> bool {
        self.prepare.take_if(|due| *due == ticket).is_some()
    }

    /// Stores the id of the prepared statement.
    pub(crate) const fn keep(&mut self, id: u32) {
        self.id = Some(id);
    }

    /// Returns true if this ticket belongs to the outstanding execution.
    pub(crate) fn ends(&mut self, ticket: Ticket) -> bool {
        self.due.take_if(|due| *due == ticket).is_some()
    }

    /// Takes the sets of the last execution.
    pub(crate) fn take_sets(&mut self) -> Vec<Params> {
        std::mem::take(&mut self.sets)
    }

    /// Takes the id of the prepared statement, to finalize it.
    pub(crate) const fn take_id(&mut self) -> Option<u32> {
        self.id.take()
    }

    /// Returns true if an execution is outstanding.
    pub(crate) const fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// The outstanding requests, the newest first.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = Ticket> + use<> {
        self.due.into_iter().chain(self.prepare)
    }
}

/// Returns the offset of the row in a plain INSERT of one row: `INSERT [OR ABORT|IGNORE|REPLACE]
/// INTO name [(names)] VALUES (parameter, ...)`, with each parameter once and in order, and nothing
/// behind it.
fn row_at(sql: &[u8], width: usize) -> Option<usize> {
    let mut tokens = Tokens::new(sql)
        .filter(|token| token.kind != TokenKind::Comment)
        .peekable();
    let verb = tokens.next()?;
    if verb.is("INSERT") {
        if tokens.next_if(|token| token.is("OR")).is_some() {
            tokens.next_if(|token| ["ABORT", "IGNORE", "REPLACE"].iter().any(|w| token.is(w)))?;
        }
    } else if !verb.is("REPLACE") {
        return None;
    }
    tokens.next_if(|token| token.is("INTO"))?;
    tokens.next_if(is_name)?;
    if tokens
        .next_if(|token| token.kind == TokenKind::Dot)
        .is_some()
    {
        tokens.next_if(is_name)?;
    }
    if tokens
        .next_if(|token| token.kind == TokenKind::Open)
        .is_some()
    {
        list(&mut tokens, is_name)?;
    }
    tokens.next_if(|token| token.is("VALUES"))?;
    let open = tokens.next_if(|token| token.kind == TokenKind::Open)?;
    if list(&mut tokens, is_parameter)? != width {
        return None;
    }
    let _ = tokens.next_if(|token| token.kind == TokenKind::Semicolon);
    tokens.next().is_none().then_some(open.start)
}

/// Reads a list in parentheses and returns its length.
fn list<'a>(
    tokens: &mut std::iter::Peekable<impl Iterator<Item = Token<'a>>>,
    is_one: impl Fn(&Token<'a>) -> bool,
) -> Option<usize> {
    let mut count = 0_usize;
    loop {
        tokens.next_if(&is_one)?;
        count = count.saturating_add(1);
        if tokens
            .next_if(|token| token.kind == TokenKind::Close)
            .is_some()
        {
            return Some(count);
        }
        tokens.next_if(|token| token.kind == TokenKind::Comma)?;
    }
}

fn is_name(token: &Token<'_>) -> bool {
    matches!(
        token.kind,
        TokenKind::Word | TokenKind::Quoted | TokenKind::Text
    )
}

/// `?` or a name. Numbered parameters such as `?2` may stand in any order.
fn is_parameter(token: &Token<'_>) -> bool {
    token.kind == TokenKind::Parameter && (token.text == b"?" || !token.text.starts_with(b"?"))
}
