//! Serves a client that reads the memory of this node, whether or not it leads. The engine is not
//! involved.
//!
//! Requests are answered one after the other. Short queries are answered at once, and all others on
//! a thread of their own:
//!
//! ```text
//! QUERY ─► LocalDatabase::answer ─┬─ a result ──────────────────────────────► client
//!                                 └─ too long, or an error ─► thread: run ─► messages ─► client
//! ```

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use dqlite_proto::message::RequestError;
use dqlite_proto::wire::Reader;
use dqlite_proto::{
    AnyRequest, Capabilities, Code, Failure, Header, LOCAL_SESSION, LogPosition, ParamsRef,
    RequestKind, Response, outcome,
};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::buffer::poll_drain;
use super::client_stream::Client;
use super::connection_state::{GatewayState, message, refused};
use super::counters::{RefusalReason, add};
use super::relay::{Phase, RelayContext};
use crate::engine::local_reads::{self, LocalDatabase, QueryControl, READ_ONLY};
use crate::engine::raft_memory;
use crate::freshness::{Freshness, wait_until_applied};

/// Long queries of all clients that run at the same time. Others wait.
pub(super) const MAX_LONG_QUERIES: usize = 8;
/// A long query may take this long, unless `statement_timeout` says something else.
const QUERY_LIMIT: Duration = Duration::from_mins(10);
/// How long a reply waits for the age of the data if it is unknown.
const FIRST_AGE_LIMIT: Duration = Duration::from_millis(200);
/// Timers have a maximum.
const MAX_IDLE: Duration = Duration::from_hours(24 * 365);
/// Messages of a result that wait for the client.
const MAX_MESSAGES: usize = 2;
/// Input that is read ahead while a query runs, to find an INTERRUPT.
const MAX_AHEAD: usize = 128 << 10;
/// Replies are sent when so many bytes wait.
const MAX_WAITING: usize = 64 << 10;
const HEADER: usize = 8;

/// The name in an OPEN that wants a local session.
pub(super) fn opened_locally(body: &[u8]) -> Option<String> {
    let mut reader = Reader::new(body);
    let name = reader.text().ok()?;
    let flags = reader.u64().ok()?;
    let name = String::from_utf8(name.to_vec()).ok()?;
    (flags == LOCAL_SESSION && local_reads::is_possible()).then_some(name)
}

/// The reply to a POSITION that needs nothing.
pub(super) fn position(freshness: &Freshness) -> LogPosition {
    // In this order, the positions include everything that the age promises.
    let age = freshness.age().map(|age| age.as_millis());
    let raft = raft_memory::read().unwrap_or_default();
    LogPosition {
        index: raft.committed,
        age_ms: age.map_or(u64::MAX, |age| u64::try_from(age).unwrap_or(u64::MAX)),
        term: raft.term,
        log_end: raft.log_end(),
    }
}

/// Serves the client until it leaves or the node stops. `buffers` are its unread requests, and
/// replies that it has not got yet.
pub(super) async fn run<C: Client>(
    client: C,
    buffers: (BytesMut, BytesMut),
    name: &str,
    around: RelayContext,
) {
    let (input, mut output) = buffers;
    output.extend_from_slice(&message(&Response::Db { id: 0 }));
    let session = LocalSession {
        client,
        input,
        output,
        database: local_reads::database(name),
        statements: HashMap::new(),
        next_statement: 0,
        needs: Needs::default(),
        gateway: around.gateway,
        phase: around.phase,
    };
    if let Err(reason) = session.serve().await {
        tracing::debug!("local session ended: {reason}");
    }
}

struct LocalSession<C> {
    client: C,
    input: BytesMut,
    output: BytesMut,
    database: Arc<LocalDatabase>,
    /// The texts of the prepared statements.
    statements: HashMap<u32, Bytes>,
    next_statement: u32,
    needs: Needs,
    gateway: Arc<GatewayState>,
    phase: watch::Receiver<Phase>,
}

/// What the node must have applied before it answers a query.
#[derive(Clone, Copy, Debug, Default)]
struct Needs {
    index: u64,
    max_age: Option<Duration>,
    timeout: Duration,
}

impl Needs {
    fn are_met(&self, freshness: &Freshness) -> bool {
        let is_applied =
            self.index == 0 || raft_memory::read().is_some_and(|raft| raft.applied >= self.index);
        let is_fresh = |max_age| freshness.age().is_some_and(|age| age <= max_age);
        is_applied && self.max_age.is_none_or(is_fresh)
    }

    /// Waits until they are met, but no longer than the client wants.
    async fn meet(&self, freshness: &Freshness) -> Result<(), Failure> {
        if self.are_met(freshness) {
            return Ok(());
        }
        let deadline = Instant::now() + self.timeout;
        if !wait_until_applied(self.index, deadline).await {
            let applied = raft_memory::read().map_or(0, |raft| raft.applied);
            return Err(stale(format!(
                "the node has not applied position {} of the log within {} ms, only {applied}; \
                 ask the leader, or wait longer",
                self.index,
                self.timeout.as_millis()
            )));
        }
        let Some(max_age) = self.max_age else {
            return Ok(());
        };
        if freshness.wait(max_age, deadline).await {
            return Ok(());
        }
        let age = freshness.age().map_or_else(
            || "it does not know how old its data is".to_owned(),
            |age| format!("its data may be {} ms old", age.as_millis()),
        );
        Err(stale(format!(
            "the node cannot answer with data of the last {} ms: {age}; ask another node, or \
             accept older data",
            max_age.as_millis()
        )))
    }
}

impl<C: Client> LocalSession<C> {
    async fn serve(mut self) -> io::Result<()> {
        loop {
            while let Some(request) = self.next_request()? {
                self.answer(request).await?;
                if self.output.len() >= MAX_WAITING {
                    self.flush().await?;
                }
            }
            self.flush().await?;
            let mut phase = self.phase.clone();
            let idle = self.gateway.limits.idle.unwrap_or(Duration::MAX);
            let why = tokio::select! {
                biased;
                read = fill(&mut self.client, &mut self.input) => match read? {
                    0 => return Ok(()),
                    _ => continue,
                },
                () = reached(&mut phase, Phase::Draining) => {
                    "the node was stopped; connect again".to_owned()
                }
                () = sleep(idle.min(MAX_IDLE)) => {
                    self.gateway.counters.refuse(RefusalReason::Idle);
                    let text = self.gateway.limits.closing_text(RefusalReason::Idle);
                    text.unwrap_or_default()
                }
            };
            return self.close(&why).await;
        }
    }

    /// Tells the client why the connection ends.
    async fn close(&mut self, reason: &str) -> io::Result<()> {
        self.fail(Failure {
            code: Code::NOT_LEADER,
            message: format!("closed by the node: {reason}"),
        });
        self.flush().await
    }

    /// Takes the next complete request from the input.
    fn next_request(&mut self) -> io::Result<Option<(Header, Bytes)>> {
        let Some(header) = self.input.first_chunk() else {
            return Ok(None);
        };
        let header = Header::decode(*header);
        let size = header.body_bytes();
        if size == 0 || size > self.gateway.policy.request_bytes_max {
            self.gateway.counters.refuse(RefusalReason::FrameSize);
            return Err(io::Error::other("an impossible request"));
        }
        let size = HEADER + usize::try_from(size).unwrap_or(usize::MAX);
        if self.input.len() < size {
            self.input.reserve(size - self.input.len());
            return Ok(None);
        }
        let mut body = self.input.split_to(size).freeze();
        body.advance(HEADER);
        add(&self.gateway.counters.bytes_in, size);
        Ok(Some((header, body)))
    }

    async fn answer(&mut self, (header, body): (Header, Bytes)) -> io::Result<()> {
        let is_statement = matches!(
            RequestKind(header.kind),
            RequestKind::PREPARE | RequestKind::QUERY | RequestKind::QUERY_SQL
        );
        if is_statement && header.schema > 1 {
            self.fail(refused_schema());
            return Ok(());
        }
        match AnyRequest::decode(header, &body) {
            Ok(AnyRequest::Query { statement, params }) => {
                let Some(sql) = self.statements.get(&statement).cloned() else {
                    self.fail(failure(Code::NOTFOUND, outcome::NO_STATEMENT));
                    return Ok(());
                };
                return self.query(&sql, params, header.schema, &body, 8).await;
            }
            Ok(AnyRequest::QuerySql { sql, params }) => {
                let tuple = 8 + dqlite_proto::wire::text_size(sql.len());
                let sql = sql.as_bytes();
                return self.query(sql, params, header.schema, &body, tuple).await;
            }
            Ok(AnyRequest::Prepare { sql }) => self.prepare(sql, header.schema).await,
            Ok(AnyRequest::Finalize { statement }) => {
                let known = self.statements.remove(&statement).is_some();
                if known {
                    self.reply(&Response::Empty);
                } else {
                    self.fail(failure(Code::NOTFOUND, outcome::NO_STATEMENT));
                }
            }
            Ok(AnyRequest::Position {
                index: 0,
                max_age_ms: 0,
                timeout_ms: 0,
            }) => self.reply_position(),
            Ok(AnyRequest::Position {
                index,
                max_age_ms,
                timeout_ms,
            }) => {
                let needs = Needs {
                    index,
                    max_age: (max_age_ms > 0).then(|| Duration::from_millis(max_age_ms)),
                    timeout: Duration::from_millis(timeout_ms).min(QUERY_LIMIT),
                };
                self.set_needs(needs).await;
            }
            Ok(AnyRequest::Interrupt) => self.reply(&Response::Empty),
            Ok(AnyRequest::Client { .. }) => self.reply(&Response::Welcome {
                heartbeat_timeout_ms: Capabilities::OURS.with_local_reads().to_welcome(),
            }),
            Ok(AnyRequest::Exec { .. } | AnyRequest::ExecSql { .. } | AnyRequest::Batch { .. }) => {
                self.fail(failure(Code::READONLY, READ_ONLY));
            }
            Ok(AnyRequest::Open { .. }) => self.fail(failure(Code::BUSY, outcome::ALREADY_OPEN)),
            Ok(_) => self.fail(refused(
                "refused: this connection only reads, from the memory of its own node; ask on \
                 another connection",
            )),
            Err(RequestError::Malformed(malformed)) => {
                self.gateway.counters.refuse(RefusalReason::Malformed);
                self.fail(failure(Code::DQLITE_PARSE, malformed.what));
            }
            Err(RequestError::Frame(_)) => {
                self.fail(failure(Code::DQLITE_PARSE, "unrecognized request type"));
            }
        }
        Ok(())
    }

    /// Answers a POSITION.
    async fn set_needs(&mut self, needs: Needs) {
        self.needs = needs;
        if raft_memory::read().is_some_and(|raft| raft.applied == 0) {
            let text = "the node has no data: it is a spare, or still joins; ask another node";
            self.fail(stale(text.to_owned()));
            return;
        }
        let freshness = Arc::clone(&self.gateway.freshness);
        if let Err(failure) = needs.meet(&freshness).await {
            self.fail(failure);
            return;
        }
        // A node that was just asked for the first time soon knows its age.
        let limit = needs.timeout.min(FIRST_AGE_LIMIT);
        freshness.wait(Duration::MAX, Instant::now() + limit).await;
        self.reply_position();
    }

    async fn prepare(&mut self, sql: &str, schema: u8) {
        if sql.len() > self.gateway.policy.sql_bytes_max {
            self.fail(refused("refused: the SQL text is too long"));
            return;
        }
        if self.statements.len() >= self.gateway.policy.statements_max {
            self.fail(refused("refused: too many statements; finalize some"));
            return;
        }
        let text = Bytes::copy_from_slice(sql.as_bytes());
        let (params, bytes) = if let Some(params) = self.database.parameters(&text) {
            (params, text.len())
        } else {
            let (database, text) = (Arc::clone(&self.database), text.clone());
            let prepared = spawn_blocking(move || database.prepare(&text)).await;
            match prepared.unwrap_or_else(|_| Err(failure(Code::INTERNAL, "the node has failed"))) {
                Ok(prepared) => (prepared.parameters, prepared.bytes),
                Err(failure) => {
                    self.fail(failure);
                    return;
                }
            }
        };
        let id = self.next_statement;
        self.next_statement = id.wrapping_add(1);
        self.statements
            .insert(id, text.slice(..bytes.min(text.len())));
        let tail = (schema == 1).then_some(bytes as u64);
        self.reply(&Response::Stmt { id, params, tail });
    }

    /// Answers a query. Its parameters begin at `tuple` in the body.
    async fn query(
        &mut self,
        sql: &[u8],
        params: ParamsRef<'_>,
        schema: u8,
        body: &Bytes,
        tuple: usize,
    ) -> io::Result<()> {
        if sql.len() > self.gateway.policy.sql_bytes_max {
            self.fail(refused("refused: the SQL text is too long"));
            return Ok(());
        }
        if !self.needs.are_met(&self.gateway.freshness)
            && let Err(failure) = self.needs.meet(&self.gateway.freshness).await
        {
            self.fail(failure);
            return Ok(());
        }
        if has_interrupt(&self.input) {
            self.fail(failure(Code::INTERRUPT, "interrupted"));
            return Ok(());
        }
        if let Some(answer) = self.database.answer(sql, params) {
            self.output.extend_from_slice(&answer);
            self.count();
            return Ok(());
        }
        let sql = Bytes::copy_from_slice(sql);
        let tuple = body.slice(tuple.min(body.len())..);
        self.run_long(sql, schema, tuple).await
    }

    /// Runs a query on a thread of its own, and sends its result as it comes.
    async fn run_long(&mut self, sql: Bytes, schema: u8, tuple: Bytes) -> io::Result<()> {
        let limit = self.gateway.limits.statement.unwrap_or(QUERY_LIMIT);
        let permit = Arc::clone(&self.gateway.long_queries).acquire_owned();
        let Ok(Ok(permit)) = timeout(limit, permit).await else {
            self.fail(failure(
                Code::BUSY_STALE,
                "the node runs as many long queries as it may; try again later or ask another node",
            ));
            return Ok(());
        };
        let control = Arc::new(QueryControl::new(limit));
        let (sender, mut messages) = mpsc::channel(MAX_MESSAGES);
        let query = {
            let (database, control) = (Arc::clone(&self.database), Arc::clone(&control));
            spawn_blocking(move || {
                let _permit = permit;
                let params = ParamsRef::decode(schema, &mut Reader::new(&tuple))
                    .map_err(|malformed| failure(Code::DQLITE_PARSE, malformed.what))?;
                let send = |message| sender.blocking_send(message).is_ok();
                database.run(&sql, params, &control, send)
            })
        };
        let streamed = self.stream(&mut messages, &control).await;
        if streamed.is_err() {
            control.cancel();
        }
        // The thread ends when its next message cannot be sent.
        drop(messages);
        let result = query.await;
        streamed?;
        match result.unwrap_or_else(|_| Err(failure(Code::INTERNAL, "the node has failed"))) {
            Ok(()) => self.count(),
            Err(failure) => self.fail(failure),
        }
        Ok(())
    }

    /// Sends the messages of a result. Cancels the query if the client interrupts it.
    async fn stream(
        &mut self,
        messages: &mut mpsc::Receiver<Vec<u8>>,
        control: &QueryControl,
    ) -> io::Result<()> {
        let mut phase = self.phase.clone();
        loop {
            let reads_ahead = self.input.len() < MAX_AHEAD;
            tokio::select! {
                biased;
                message = messages.recv() => match message {
                    Some(message) => {
                        self.output.extend_from_slice(&message);
                        self.flush().await?;
                    }
                    None => return Ok(()),
                },
                read = fill(&mut self.client, &mut self.input), if reads_ahead => {
                    if read? == 0 {
                        add(&self.gateway.counters.abandoned, 1);
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    if has_interrupt(&self.input) {
                        add(&self.gateway.counters.interrupts, 1);
                        control.cancel();
                    }
                }
                () = reached(&mut phase, Phase::Cutting) => {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            }
        }
    }

    fn reply(&mut self, response: &Response) {
        response_into(response, &mut self.output);
    }

    fn reply_position(&mut self) {
        let position = position(&self.gateway.freshness);
        self.output.extend_from_slice(&position.to_message());
    }

    fn fail(&mut self, failure: Failure) {
        self.reply(&Response::Failure(failure));
    }

    fn count(&self) {
        add(&self.gateway.counters.local_reads, 1);
    }

    /// Sends all replies.
    async fn flush(&mut self) -> io::Result<()> {
        let limit = self.gateway.limits.progress.unwrap_or(QUERY_LIMIT);
        while !self.output.is_empty() {
            let (client, output) = (&mut self.client, &mut self.output);
            let sent = poll_fn(|context| poll_drain(client, output, context));
            let Ok(sent) = timeout(limit, sent).await else {
                self.gateway.counters.refuse(RefusalReason::SlowReader);
                return Err(io::ErrorKind::TimedOut.into());
            };
            add(&self.gateway.counters.bytes_out, sent?);
        }
        Ok(())
    }
}

async fn reached(phase: &mut watch::Receiver<Phase>, at: Phase) {
    // Without a sender the gateway is gone, which means the same.
    let _ = phase.wait_for(|phase| *phase >= at).await;
}

async fn fill<C: Client>(client: &mut C, input: &mut BytesMut) -> io::Result<usize> {
    poll_fn(|context| client.poll_fill(input, context)).await
}

fn response_into(response: &Response, output: &mut BytesMut) {
    output.extend_from_slice(&message(response));
}

/// Returns true if the client has interrupted the requests before.
fn has_interrupt(mut input: &[u8]) -> bool {
    while let Some((header, rest)) = input.split_first_chunk() {
        let header = Header::decode(*header);
        if header.kind == RequestKind::INTERRUPT.0 {
            return true;
        }
        let size = usize::try_from(header.body_bytes()).unwrap_or(usize::MAX);
        input = rest.get(size..).unwrap_or_default();
    }
    false
}

fn refused_schema() -> Failure {
    failure(Code::ERROR, "unrecognized schema version")
}

fn stale(message: String) -> Failure {
    Failure {
        code: Code::BUSY_STALE,
        message,
    }
}

fn failure(code: Code, message: &str) -> Failure {
    Failure {
        code,
        message: message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use dqlite_proto::Request;

    use super::*;

    fn encoded(requests: &[Request<'_>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for request in requests {
            request.encode(0, &mut bytes).unwrap();
        }
        bytes
    }

    #[test]
    fn interrupt_is_found_behind_other_requests() {
        let prepare = Request::Prepare { sql: "SELECT 1" };
        assert!(!has_interrupt(&encoded(&[prepare, prepare])));
        let whole = encoded(&[prepare, Request::Interrupt, prepare]);
        assert!(has_interrupt(&whole));
        assert!(!has_interrupt(&whole[..24]));
    }
}
