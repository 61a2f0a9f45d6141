//! Runs the requests of a body on their stream, and writes their results.

use std::ops::Range;
use std::sync::Arc;

use dqlite_proto::Params;

use crate::baton::Contents;
use crate::body_analysis::{Reach, Summary};
use crate::error::Error;
use crate::json::{self, Counts};
use crate::output::Wanted;
use crate::request::{Body, Condition, Request, Sql, Step, StepOutcome, Stmt};
use crate::statement::Statement;
use crate::stream::{Begun, Stream, Turn};

const LEFT_OPEN: &str = "the transaction is rolled back, because this request has begun it, and \
                         closes its stream without a COMMIT; add the COMMIT, or use the client's \
                         call for transactions. What was committed before its beginning stays";

/// The last statement that a request has tried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    None,
    Failed,
    /// A query whose rows the client gets.
    Query,
    Other,
}

/// Writes all of the response but its baton.
pub(crate) fn pipeline(turn: &mut Turn<'_>, body: &Body) {
    let (mut last, mut its_result) = (Last::None, 0..0);

    json::begin_results(&mut turn.out.bytes);
    for (request, closes_next) in body.requests_with_next_close() {
        json::separate(&mut turn.out.bytes);
        let start = turn.out.bytes.len();
        json::begin_response(&mut turn.out.bytes, request);

        let mut own_last = Last::None;
        match answer(turn, request, closes_next, &mut own_last) {
            Ok(()) => json::end_response(&mut turn.out.bytes),
            Err(error) => {
                turn.out.bytes.truncate(start);
                json::failed_request(&mut turn.out.bytes, &error);
            }
        }
        if own_last != Last::None {
            (last, its_result) = (own_last, start..turn.out.bytes.len());
        }
    }

    if body.closes() && turn.own_transaction() != Begun::None {
        report_open_transaction(turn, last, its_result);
    }
}

/// Writes the entries of a cursor.
pub(crate) fn cursor(turn: &mut Turn<'_>, body: &Body) {
    let mut outcomes = Vec::new();
    for (number, step) in body.requests[0].steps().iter().enumerate() {
        // Steps without rows fill the output, too. The last step needs no early baton.
        turn.send_parts();

        if let Some(Err(error)) = run_step(turn, step, &mut outcomes) {
            json::step_error(&mut turn.out.bytes, number, &error);
        }
    }

    if turn.out.has_held_parts() {
        turn.send_parts();
    }
}

/// What the baton of a cursor must say if it leaves before the batch is over.
pub(crate) fn forecast(body: &Body, stream: &Stream) -> Option<Contents> {
    match Summary::of(body).reach {
        Reach::Queries => stream.contents(),
        Reach::Changes => stream.contents().or(Some(Contents::Settings)),
        Reach::Transactions => Some(Contents::Undecided),
    }
}

/// Tells the client that `close` rolls back the transaction that this request has begun.
///
/// The error replaces the result of the last statement, because clients ignore that of `close`.
/// After `BEGIN; INSERT …` they would report success. After a lone SAVEPOINT, the later writes of
/// Python's `libsql` would commit one by one.
fn report_open_transaction(turn: &mut Turn<'_>, last: Last, its_result: Range<usize>) {
    match last {
        // The client has an error already, which tells more.
        Last::None | Last::Failed => {}
        // `BEGIN; SELECT …; SELECT …` reads one state, and loses nothing.
        Last::Query if turn.own_transaction() == Begun::Reading => {}
        Last::Query | Last::Other => {
            let mut failed = Vec::new();
            json::failed_request(&mut failed, &Error::input(LEFT_OPEN));
            turn.out.bytes.splice(its_result, failed);
        }
    }
}

/// Runs a request of a pipeline, and writes the fields of its response.
fn answer(
    turn: &mut Turn<'_>,
    request: &Request,
    closes_next: bool,
    last: &mut Last,
) -> Result<(), Error> {
    match request {
        Request::Execute(step) => {
            json::begin_execute(&mut turn.out.bytes);
            *last = Last::Failed;
            *last = run_stmt(turn, &step.stmt, 0)?;
        }
        Request::Batch(steps) => *last = batch(turn, steps),
        Request::Sequence(sql) => {
            *last = Last::Failed;
            let mut stored = None;
            // A stored text that is missing may have had a BEGIN.
            let text = text_of(turn, sql, &mut stored).inspect_err(|_| turn.note_failed_begin())?;
            sequence(turn, text)?;
            *last = Last::Other;
        }
        Request::Describe(sql) => {
            turn.check_limits()?;
            let mut stored = None;
            let statement = Statement::only(text_of(turn, sql, &mut stored)?)?;
            turn.out.begin_statement(0, Wanted::Nothing);
            turn.describe(&statement)?;
        }
        Request::StoreSql(id, text) => turn.stream.store_text(*id, text)?,
        Request::CloseSql(id) => turn.stream.close_text(*id),
        Request::GetAutocommit => {
            let is_autocommit = closes_next || turn.stream.is_autocommit();
            json::autocommit(&mut turn.out.bytes, is_autocommit);
        }
        Request::Close => {}
    }
    Ok(())
}

/// Runs a script up to its first error.
fn sequence(turn: &mut Turn<'_>, text: &str) -> Result<(), Error> {
    let mut may_have_committed = false;

    let mut statements = Statement::all(text).enumerate();
    while let Some((number, statement)) = statements.next() {
        let effect = statement.effect();
        let may_commit = effect.may_commit(!turn.stream.is_autocommit());
        turn.out.begin_statement(0, Wanted::Nothing);

        if let Err(error) = turn.execute(&statement, &Params::new()) {
            if effect.may_begin() || statements.any(|(_, rest)| rest.effect().may_begin()) {
                turn.note_failed_begin();
            }
            // The script has only one result, and its client would run all of it again.
            if may_have_committed && let Some(unknown) = error.after_commit(number) {
                turn.metrics.count_unknown_outcome();
                return Err(unknown);
            }
            return Err(error);
        }
        may_have_committed |= may_commit;
    }
    Ok(())
}

fn batch(turn: &mut Turn<'_>, steps: &[Step]) -> Last {
    let mut outcomes = Vec::with_capacity(steps.len());
    let mut errors = Vec::with_capacity(steps.len());
    let mut last = Last::None;

    json::begin_batch(&mut turn.out.bytes);
    for step in steps {
        let start = turn.out.bytes.len();
        json::separate(&mut turn.out.bytes);
        let result = run_step(turn, step, &mut outcomes);

        if !matches!(result, Some(Ok(_))) {
            turn.out.bytes.truncate(start);
            json::no_step_result(&mut turn.out.bytes);
        }
        match &result {
            Some(Ok(statement)) => last = *statement,
            Some(Err(error)) => {
                last = Last::Failed;
                turn.out.pending_bytes += error.message().len();
            }
            None => {}
        }
        errors.push(result.and_then(Result::err));
    }

    json::end_batch(&mut turn.out.bytes, &errors);
    turn.out.pending_bytes = 0;
    last
}

/// Adds the outcome of the step to those of the earlier ones. Returns `None` if it is skipped.
fn run_step(
    turn: &mut Turn<'_>,
    step: &Step,
    outcomes: &mut Vec<StepOutcome>,
) -> Option<Result<Last, Error>> {
    if let Some(condition) = &step.condition
        && !condition.holds(outcomes, turn.stream.is_autocommit())
    {
        outcomes.push(StepOutcome::Skipped);
        return None;
    }

    // Turso's drivers put such a step behind each statement, and drop its error. Behind a ROLLBACK,
    // which always succeeds, it would use up the one report of the lost settings.
    let is_probe = !outcomes.is_empty() && matches!(step.condition, Some(Condition::IsAutocommit));
    let keeps_report = is_probe && turn.stream.has_state_beyond_transaction();

    let result = run_stmt(turn, &step.stmt, outcomes.len());
    if keeps_report && result.as_ref().is_err_and(Error::is_session_lost) {
        turn.stream.lose_settings();
    }

    outcomes.push(match result {
        Ok(_) => StepOutcome::Succeeded,
        Err(_) => StepOutcome::Failed,
    });
    Some(result)
}

fn run_stmt(turn: &mut Turn<'_>, stmt: &Stmt, step: usize) -> Result<Last, Error> {
    let wanted = if stmt.want_rows {
        Wanted::Rows
    } else {
        Wanted::Columns
    };
    turn.out.begin_statement(step, wanted);

    let mut stored = None;
    let text = text_of(turn, &stmt.sql, &mut stored);
    let result = match &text {
        Ok(text) => execute(turn, text, stmt),
        Err(error) => Err(error.clone()),
    };

    // A stored text that is missing may have been a BEGIN, too.
    let may_begin = |text| Statement::all(text).any(|it| it.effect().may_begin());
    if result.is_err() && text.ok().is_none_or(may_begin) {
        turn.note_failed_begin();
    }

    let (counts, returns_rows) = result?;
    turn.out.end_statement(counts);
    Ok(if returns_rows && stmt.want_rows {
        Last::Query
    } else {
        Last::Other
    })
}

/// Also returns true if the statement is of a kind that has rows.
fn execute(turn: &mut Turn<'_>, text: &str, stmt: &Stmt) -> Result<(Counts, bool), Error> {
    let statement = Statement::only(text)?;
    let params = statement.bind(stmt)?;
    let counts = turn.execute(&statement, &params)?;
    Ok((counts, statement.returns_rows()))
}

/// `stored` keeps a stored text alive while the stream changes.
fn text_of<'a>(
    turn: &mut Turn<'_>,
    sql: &'a Sql,
    stored: &'a mut Option<Arc<str>>,
) -> Result<&'a str, Error> {
    match sql {
        Sql::Text(text) => Ok(text),
        Sql::Stored(id) => Ok(stored.insert(turn.stored_text(*id)?)),
    }
}
