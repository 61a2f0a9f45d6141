//! Runs the requests of a body on their stream, and writes the response.

use std::sync::Arc;

use dqlite_proto::{Bytes, Params};
use hyper::StatusCode;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::baton::{Baton, Contents};
use crate::error::{Error, Refusal};
use crate::host::Host;
use crate::json::{self, Counts};
use crate::limits::{MAX_ALL_RESPONSES_BYTES, REQUEST_TIMEOUT};
use crate::metrics::Metrics;
use crate::output::{Head, Output, Wanted};
use crate::parked::Parked;
use crate::pool::Pool;
use crate::reply::{Budget, Part, PartSender, Parts, Reply};
use crate::request::{Body, Condition, Endpoint, Request, Sql, Step, Stmt};
use crate::statement::Statement;
use crate::stream::{RequestFacts, Stream, Turn};
use crate::summary::{self, Reach, Summary};
use crate::tokens::Client;

/// Statements that fail without a session never wait, so other tasks get a turn between long ones.
const LONG_TEXT_BYTES: usize = 4 << 10;

/// The streams of this node.
pub(crate) struct Streams {
    parked: Parked,
    pool: Pool,
    metrics: Arc<Metrics>,
    pub(crate) responses: Budget,
    /// The option of this node.
    drops_keep_rows: bool,
}

/// A valid request of an authorized client.
pub(crate) struct Call {
    pub(crate) client: Client,
    pub(crate) body: Body,
    /// A follower has relayed the request, and demands `http_drops_keep_rows` for it.
    pub(crate) drops_keep_rows: bool,
}

impl Streams {
    pub(crate) fn new(host: Arc<dyn Host>, max_streams: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            drops_keep_rows: host.drops_keep_rows(),
            parked: Parked::new(max_streams, Arc::clone(&metrics)),
            pool: Pool::new(host, max_streams),
            metrics,
            responses: Budget::new(MAX_ALL_RESPONSES_BYTES),
        }
    }

    pub(crate) fn expire(&self) {
        self.pool.close_idle();
        self.parked.expire(self.pool.is_exhausted());
    }

    /// Runs a request. Dropping the future or the reply ends the stream.
    ///
    /// With `unreachable`, the leader has not answered for that reason. The request then finds its
    /// stream lost, and gets no session.
    pub(crate) async fn run(
        self: &Arc<Self>,
        call: &Arc<Call>,
        unreachable: Option<Refusal>,
    ) -> Result<Reply, Refusal> {
        if call.body.endpoint == Endpoint::Pipeline {
            let bytes = self.pipeline(call, unreachable).await?;
            return Ok(Reply::whole(StatusCode::OK, bytes));
        }

        let (streams, call) = (Arc::clone(self), Arc::clone(call));
        let mut parts = Parts::spawn(|sender| async move {
            let last = streams.cursor(&call, unreachable, sender.clone()).await;
            // Without its last part, the response ends with a broken connection.
            let _gone = timeout(REQUEST_TIMEOUT, sender.send(last)).await;
        });

        // No status would be true after a panic, because statements may have run.
        let first = parts
            .receiver
            .recv()
            .await
            .expect("the cursor has not panicked")?;
        Ok(Reply {
            status: StatusCode::OK,
            first: first.bytes,
            rest: (!first.is_last).then_some(parts),
        })
    }

    async fn pipeline(&self, call: &Call, unreachable: Option<Refusal>) -> Result<Bytes, Refusal> {
        let stream = self.stream_of(call, unreachable.is_some());
        let mut turn = self.turn(call, stream, Output::new(&self.responses), unreachable);
        // A follower's option is not enough here, because the drop may come through another node.
        if let Some(error) = summary::lone_preparation(&call.body, self.drops_keep_rows) {
            turn.halt(error);
        }

        json::begin_results(&mut turn.out.bytes);
        for (request, closes_next) in call.body.requests_with_next_close() {
            json::separate(&mut turn.out.bytes);
            let start = turn.out.bytes.len();
            json::begin_response(&mut turn.out.bytes, request);
            match answer(&mut turn, request, closes_next).await {
                Ok(()) => json::end_response(&mut turn.out.bytes),
                Err(error) => {
                    turn.out.bytes.truncate(start);
                    json::failed_request(&mut turn.out.bytes, &error);
                }
            }
        }
        if let Some(refusal) = turn.refusal() {
            return Err(refusal);
        }

        let closes = call.body.closes();
        let (stream, mut out) = turn.end(closes).await;
        let baton = if closes {
            None
        } else {
            self.keep(call, stream)
        };
        json::end_results(&mut out.bytes, baton.as_ref());
        Ok(out.into_bytes())
    }

    /// Returns the last part.
    async fn cursor(
        &self,
        call: &Call,
        unreachable: Option<Refusal>,
        sender: PartSender,
    ) -> Result<Part, Refusal> {
        let stream = self.stream_of(call, unreachable.is_some());
        let forecast = match Summary::of(&call.body).reach {
            Reach::Queries => stream.contents(),
            Reach::Changes => stream.contents().or(Some(Contents::Settings)),
            Reach::Transactions => Some(Contents::Undecided),
        };
        let out = Output::of_cursor(&self.responses, sender, forecast);
        let mut turn = self.turn(call, stream, out, unreachable);

        let mut succeeded = Vec::new();
        for (number, step) in call.body.requests[0].steps().iter().enumerate() {
            // Steps without rows fill the output, too. The last step needs no early baton.
            turn.send_part().await;

            let result = run_step(&mut turn, step, &succeeded).await;
            succeeded.push(matches!(result, Some(Ok(()))));
            if let Some(Err(error)) = result {
                json::step_error(&mut turn.out.bytes, number, &error);
            }
        }
        if let (Head::Unsent, Some(refusal)) = (turn.out.head(), turn.refusal()) {
            return Err(refusal);
        }

        // The stream waits for its baton before the client learns that the cursor has ended.
        let (stream, mut out) = turn.end(false).await;
        match out.head() {
            Head::Unsent => out.prepend_head(self.keep(call, stream).as_ref()),
            Head::Sent(Some(baton)) => self.parked.add(baton, &call.client.key, stream),
            Head::Sent(None) => debug_assert!(stream.contents().is_none(), "queries left state"),
        }
        json::cursor_end(&mut out.bytes);
        Ok(Part {
            bytes: out.into_bytes(),
            is_last: true,
        })
    }

    fn stream_of(&self, call: &Call, is_lost: bool) -> Stream {
        let Some(baton) = &call.body.baton else {
            return Stream::default();
        };
        let found = self.parked.take(baton, &call.client.key);
        found
            .filter(|_| !is_lost)
            .unwrap_or_else(|| Stream::lost(baton))
    }

    fn turn<'a>(
        &'a self,
        call: &'a Call,
        mut stream: Stream,
        out: Output,
        unreachable: Option<Refusal>,
    ) -> Turn<'a> {
        stream.drops_keep_rows |= self.drops_keep_rows || call.drops_keep_rows;
        let pool = unreachable.map_or(Ok(&self.pool), Err);
        Turn::new(
            stream,
            out,
            call_facts(call),
            &call.client,
            pool,
            &self.metrics,
        )
    }

    /// Returns the next baton of a stream, if it needs one.
    fn keep(&self, call: &Call, stream: Stream) -> Option<Baton> {
        let baton = Baton::new(stream.contents()?);
        if !stream.is_empty() {
            self.parked.add(baton.clone(), &call.client.key, stream);
        }
        Some(baton)
    }
}

fn call_facts(call: &Call) -> RequestFacts {
    let body = &call.body;
    // Most requests have one statement, and need no second pass of the lexer.
    let is_single = matches!(
        body.requests.as_slice(),
        [Request::Execute(_)] | [Request::Execute(_), Request::Close]
    );
    RequestFacts {
        begins_stream: body.baton.is_none(),
        continues_after_commit: !is_single && Summary::of(body).continues_after_commit,
    }
}

/// Runs a request of a pipeline, and writes the fields of its response.
async fn answer(turn: &mut Turn<'_>, request: &Request, closes_next: bool) -> Result<(), Error> {
    match request {
        Request::Execute(step) => {
            json::begin_execute(&mut turn.out.bytes);
            run_stmt(turn, &step.stmt, 0).await?;
        }
        Request::Batch(steps) => batch(turn, steps).await,
        Request::Sequence(sql) => {
            let mut stored = None;
            let text = text_of(turn, sql, &mut stored).await;
            // A stored text that is missing may have had a BEGIN.
            let text = text.inspect_err(|_| turn.note_failed_begin())?;
            sequence(turn, text).await?;
        }
        Request::Describe(sql) => {
            turn.check_limits()?;
            let mut stored = None;
            let statement = Statement::only(text_of(turn, sql, &mut stored).await?)?;
            turn.out.begin_statement(0, Wanted::Nothing);
            let description = turn.describe(&statement).await?;
            json::description(&mut turn.out.bytes, &description);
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
async fn sequence(turn: &mut Turn<'_>, text: &str) -> Result<(), Error> {
    let mut may_have_committed = false;

    let mut statements = Statement::all(text).enumerate();
    while let Some((number, statement)) = statements.next() {
        let effect = statement.effect();
        let may_commit = effect.may_commit(!turn.stream.is_autocommit());
        turn.out.begin_statement(0, Wanted::Nothing);

        if let Err(error) = turn.execute(&statement, &Params::new()).await {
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

async fn batch(turn: &mut Turn<'_>, steps: &[Step]) {
    let (mut succeeded, mut errors) = (Vec::new(), Vec::new());

    json::begin_batch(&mut turn.out.bytes);
    for step in steps {
        let start = turn.out.bytes.len();
        json::separate(&mut turn.out.bytes);
        let result = run_step(turn, step, &succeeded).await;

        let has_succeeded = matches!(result, Some(Ok(())));
        if !has_succeeded {
            turn.out.bytes.truncate(start);
            json::no_step_result(&mut turn.out.bytes);
        }
        let error = result.and_then(Result::err);
        turn.out.pending_bytes += error.as_ref().map_or(0, |it| it.message().len());
        succeeded.push(has_succeeded);
        errors.push(error);
    }

    json::end_batch(&mut turn.out.bytes, &errors);
    turn.out.pending_bytes = 0;
}

/// Returns `None` if the condition skips the step.
async fn run_step(
    turn: &mut Turn<'_>,
    step: &Step,
    succeeded: &[bool],
) -> Option<Result<(), Error>> {
    if let Some(condition) = &step.condition
        && !condition.holds(succeeded, turn.stream.is_autocommit())
    {
        return None;
    }

    // Turso's drivers put such a step behind each statement, and drop its error. Behind a ROLLBACK,
    // which always succeeds, it would use up the one report of the lost settings.
    let is_probe = !succeeded.is_empty() && matches!(step.condition, Some(Condition::IsAutocommit));
    let keeps_report = is_probe && turn.stream.has_state_beyond_transaction();

    let result = run_stmt(turn, &step.stmt, succeeded.len()).await;
    if keeps_report && result.as_ref().is_err_and(Error::is_session_lost) {
        turn.stream.lose_settings();
    }
    Some(result)
}

async fn run_stmt(turn: &mut Turn<'_>, stmt: &Stmt, step: usize) -> Result<(), Error> {
    let wanted = if stmt.want_rows {
        Wanted::Rows
    } else {
        Wanted::Columns
    };
    turn.out.begin_statement(step, wanted);

    let mut stored = None;
    let text = text_of(turn, &stmt.sql, &mut stored).await;
    let result = match &text {
        Ok(text) => execute(turn, text, stmt).await,
        Err(error) => Err(error.clone()),
    };

    // A stored text that is missing may have been a BEGIN, too.
    let may_begin = |text| Statement::all(text).any(|it| it.effect().may_begin());
    if result.is_err() && text.ok().is_none_or(may_begin) {
        turn.note_failed_begin();
    }
    turn.out.end_statement(result?);
    Ok(())
}

async fn execute(turn: &mut Turn<'_>, text: &str, stmt: &Stmt) -> Result<Counts, Error> {
    let statement = Statement::only(text)?;
    let params = statement.bind(stmt)?;
    turn.execute(&statement, &params).await
}

/// `stored` keeps a stored text alive while the stream changes.
async fn text_of<'a>(
    turn: &mut Turn<'_>,
    sql: &'a Sql,
    stored: &'a mut Option<Arc<str>>,
) -> Result<&'a str, Error> {
    let text: &str = match sql {
        Sql::Text(text) => text,
        Sql::Stored(id) => stored.insert(turn.stored_text(*id)?),
    };
    if text.len() > LONG_TEXT_BYTES {
        yield_now().await;
    }
    Ok(text)
}
