//! Sends whole requests to the leader, and frames the leader's answers.
//!
//! The reply to a PIPELINE is ROWS. Each message has one row: the HTTP status, and a part of the
//! body. A request may be sent again only after the status [`REFUSED`] or [`NO_PLACE`], whose body
//! is the reason. A FAILURE proves nothing: a node also sends one when it closes a connection.
//!
//! The leader takes twice `max_connections` links, or fewer if it lacks descriptors, but at
//! least 16. They take no place of a client or an operator, and close after [`IDLE_TIMEOUT`].

mod link;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::internal::connect_from;
use dqlite_proto::encoding::Reader;
use dqlite_proto::{
    Columns, Params, Request, RequestKind, Response, ResponseKind, RowsFrame, ValueRef,
};
use dqlite_tls::internal::stream;
use hyper::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use self::link::Link;
use crate::body_analysis::{self, Reach, Summary};
use crate::caller::Call;
use crate::error::{Error, Refusal};
use crate::host::{Host, Leader};
use crate::json;
use crate::limits::{LEADER_TIMEOUT, MAX_RESPONSE_BYTES, REQUEST_TIMEOUT};
use crate::metrics::Metrics;
use crate::reply::{Budget, Part, Parts, Reply};
use crate::transport::Transport;

/// A bit in the endpoint of a PIPELINE: the follower has `http_drops_keep_rows`, so the leader must
/// act as if it had that option, too. Only a body with `DROP TABLE` gets the bit.
pub(crate) const DROPS_KEEP_ROWS: u64 = 2;

/// The leader has refused the request, which has had no effect.
const REFUSED: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
/// The same, and the link must be closed, because the leader has no place for it.
const NO_PLACE: StatusCode = StatusCode::TOO_MANY_REQUESTS;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Until its first request, a link may take a place of the leader's reserve for operators.
const MAX_CONNECTING: usize = 4;
/// Shorter than [`LEADER_TIMEOUT`], because another follower may wait for the place of the link.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A leader that has handed over still answers the requests that it has begun.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader ends a request by itself. This is for a connection that has silently broken.
const ANSWER_TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_add(LEADER_TIMEOUT);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The errors of the steps that have not run follow a response that has reached its limit.
const MAX_PART_BYTES: usize = 2 * MAX_RESPONSE_BYTES;

pub(crate) struct Relay {
    host: Arc<dyn Host>,
    /// Each link with the address of its node, and the time of its last use.
    idle: Mutex<Vec<(Link, String, Instant)>>,
    connecting: Semaphore,
    responses: Budget,
    metrics: Arc<Metrics>,
}

/// Why a request has no answer.
pub(crate) enum Unanswered {
    Refused(Refusal),
    /// The request was sent, and the leader may have run it.
    Lost(String),
}

/// A request that was sent.
struct Exchange {
    link: Link,
    leader: String,
}

impl Relay {
    pub(crate) fn new(host: Arc<dyn Host>, responses: Budget, metrics: Arc<Metrics>) -> Self {
        Self {
            host,
            idle: Mutex::default(),
            connecting: Semaphore::new(MAX_CONNECTING),
            responses,
            metrics,
        }
    }

    pub(crate) fn close_idle(&self) {
        self.idle
            .lock()
            .retain(|(_, _, since)| since.elapsed() < IDLE_TIMEOUT);
    }

    /// Dropping the future or the reply closes the connection, and the leader ends the stream.
    pub(crate) async fn send(
        self: &Arc<Self>,
        leader: String,
        call: &Arc<Call>,
        body: &[u8],
    ) -> Result<Reply, Unanswered> {
        let drops_keep_rows =
            self.host.drops_keep_rows() && body_analysis::has_drop_table(&call.body);
        let mut exchange = self
            .begin(leader, call, body, drops_keep_rows)
            .await
            .map_err(Unanswered::Refused)?;
        let received = self.receive(&mut exchange).await;
        let (status, first) = received.map_err(Unanswered::Lost)?;

        if [REFUSED, NO_PLACE].contains(&status) {
            if status == REFUSED {
                self.give_back(exchange);
            }
            let message = String::from_utf8_lossy(&first.bytes).into_owned();
            return Err(Unanswered::Refused(Refusal::passed_on(message)));
        }

        let rest = if first.is_last {
            self.give_back(exchange);
            None
        } else {
            let (relay, call) = (Arc::clone(self), Arc::clone(call));
            Some(Parts::spawn(|sender| async move {
                relay.pass_on(exchange, &call, sender).await;
            }))
        };
        Ok(Reply {
            status,
            first: first.bytes,
            rest,
        })
    }

    async fn begin(
        &self,
        leader: String,
        call: &Call,
        body: &[u8],
        drops_keep_rows: bool,
    ) -> Result<Exchange, Refusal> {
        let failed = |why| Refusal::unavailable(format_args!("the leader {leader}: {why}"));
        let connected = timeout(CONNECT_TIMEOUT, self.link_to(&leader)).await;
        let connected = connected.unwrap_or_else(|late| Err(late.into()));
        let mut link = connected.map_err(failed)?;

        let request = encode_request(call, body, drops_keep_rows).map_err(Refusal::malformed)?;
        let sent = self.while_leading(&leader, link.send(&request)).await;
        sent.map_err(failed)?;
        Ok(Exchange { link, leader })
    }

    /// Passes the further parts of a cursor on.
    async fn pass_on(&self, mut exchange: Exchange, call: &Call, sender: mpsc::Sender<Part>) {
        let why = loop {
            let part = match self.receive(&mut exchange).await {
                Ok((_, part)) => part,
                Err(why) => break why,
            };
            if part.is_last {
                self.give_back(exchange);
                let _gone = sender.send(part).await;
                return;
            }
            let Ok(Ok(())) = timeout(REQUEST_TIMEOUT, sender.send(part)).await else {
                return;
            };
        };
        drop(exchange);

        // The first part had the baton. If only the link has broken, the leader may have finished
        // the cursor, and that baton still works: a COMMIT would succeed.
        let summary = Summary::of(&call.body);
        let error = if summary.may_commit {
            self.metrics.count_unknown_outcome();
            Error::unknown_outcome(why)
        } else if call.body.baton.is_some() || summary.reach != Reach::Queries {
            self.metrics.count_unknown_outcome();
            Error::unknown_stream(why)
        } else {
            Error::session_lost(why)
        };
        let mut bytes = Vec::new();
        json::cursor_error(&mut bytes, &error);
        let (bytes, is_last) = (bytes.into(), true);
        let _gone = sender.send(Part { bytes, is_last }).await;
    }

    /// After an error, the leader may have run the request.
    async fn receive(&self, exchange: &mut Exchange) -> Result<(StatusCode, Part), String> {
        let Exchange { link, leader, .. } = exchange;
        let lost = |why: io::Error| format!("no answer from the leader {leader}: {why}");

        let mut share = self.responses.share();
        let receiving = async {
            // The budget of a small node has no more than that.
            let size = link.next_size().await?.min(MAX_RESPONSE_BYTES);
            while !share.grow_to(size) {
                sleep(CHECK_INTERVAL).await;
            }
            link.receive(MAX_PART_BYTES).await
        };
        let message = self.while_leading(leader, receiving).await.map_err(lost)?;

        if message.kind != ResponseKind::ROWS {
            let failure = message.failure().map_err(lost)?;
            return Err(lost(io::Error::other(failure.message)));
        }
        let malformed = || lost(io::ErrorKind::InvalidData.into());
        let (status, Part { bytes, is_last }) = decode_part(&message.body).ok_or_else(malformed)?;
        let bytes = share.attach(bytes);
        Ok((status, Part { bytes, is_last }))
    }

    /// Gives up on a leader that is frozen or cut off, once the cluster has gone on without it.
    async fn while_leading<T>(
        &self,
        leader: &str,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let watch = async {
            let (begun, mut confirmed) = (Instant::now(), Instant::now());
            while begun.elapsed() < ANSWER_TIMEOUT {
                sleep(CHECK_INTERVAL).await;
                let limit = match self.host.leader() {
                    Leader::At(address) if address == leader => {
                        confirmed = Instant::now();
                        continue;
                    }
                    Leader::At(_) | Leader::Here => FORMER_LEADER_TIMEOUT,
                    Leader::Unknown => LEADER_TIMEOUT,
                };
                if confirmed.elapsed() >= limit {
                    return io::Error::other("it no longer leads");
                }
            }
            io::ErrorKind::TimedOut.into()
        };
        tokio::select! {
            biased;
            done = work => done,
            reason = watch => Err(reason),
        }
    }

    /// A link that the leader has closed must not get a request, whose outcome would be unknown.
    fn take(&self, leader: &str) -> Option<Link> {
        let mut idle = self.idle.lock();
        while let Some((mut link, address, _)) = idle.pop() {
            if address == leader && link.is_usable() {
                return Some(link);
            }
        }
        None
    }

    fn give_back(&self, exchange: Exchange) {
        let entry = (exchange.link, exchange.leader, Instant::now());
        self.idle.lock().push(entry);
    }

    async fn link_to(&self, leader: &str) -> io::Result<Link> {
        if let Some(link) = self.take(leader) {
            return Ok(link);
        }

        let _turn = self.connecting.acquire().await.map_err(io::Error::other)?;
        if let Some(link) = self.take(leader) {
            return Ok(link);
        }

        let socket = connect_from(self.host.sources(), leader).await?;
        socket.set_nodelay(true)?;
        let transport: Box<dyn Transport> = match self.host.tls() {
            Some(tls) => {
                let host = leader.rsplit_once(':').map_or(leader, |(host, _)| host);
                let (identity, host) = (tls.identity(), host.trim_matches(['[', ']']));
                let shaken = stream::connect(&identity, host, socket).await;
                Box::new(shaken.map_err(io::Error::other)?)
            }
            None => Box::new(socket),
        };

        let (link, welcome) = Link::open(transport).await?;
        let mut welcome = Reader::new(&welcome);
        let extensions = welcome
            .u64()
            .and_then(|_| welcome.blob())
            .unwrap_or_default();
        if !extensions.contains(&RequestKind::PIPELINE.0) {
            return Err(io::Error::other(
                "it is an upstream node, which has no SQL over HTTP",
            ));
        }
        Ok(link)
    }
}

fn encode_request(call: &Call, body: &[u8], drops_keep_rows: bool) -> Result<Vec<u8>, String> {
    let mut params = Params::new();
    let pushed = params.push(ValueRef::Blob(body));
    pushed.map_err(|violation| violation.to_string())?;

    let mut endpoint = call.body.endpoint as u64;
    if drops_keep_rows {
        endpoint |= DROPS_KEEP_ROWS;
    }

    let request = Request::Pipeline {
        endpoint,
        database: &call.client.key.database,
        token: &call.client.key.token,
        peer: &call.client.address,
        body: params.as_ref(),
    };
    link::encode(&request)
}

/// The reply to a PIPELINE that does not run, because the node cannot serve its connection.
///
/// The follower closes the connection, and may send the request again.
pub fn refuse_link(why: impl Display) -> Response {
    encode_reason(NO_PLACE, &Refusal::unavailable(why))
}

/// The reply to a PIPELINE that has had no effect, and may succeed in a moment.
pub(crate) fn encode_refusal(refusal: &Refusal) -> Response {
    encode_reason(REFUSED, refusal)
}

fn encode_reason(status: StatusCode, refusal: &Refusal) -> Response {
    let (bytes, is_last) = (refusal.error.message().to_owned().into(), true);
    encode_part(status, &Part { bytes, is_last })
}

pub(crate) fn encode_part(status: StatusCode, part: &Part) -> Response {
    let columns = Arc::new(Columns::new(&["status", "body"]));
    let row = vec![
        ValueRef::Integer(status.as_u16().into()),
        ValueRef::Blob(&part.bytes),
    ];
    Response::Rows(RowsFrame::build(columns, &[row], part.is_last))
}

fn decode_part(body: &dqlite_proto::Bytes) -> Option<(StatusCode, Part)> {
    let frame = RowsFrame::decode(body, None, None).ok()?;
    let mut row = Vec::new();
    frame.rows().next_into(&mut row).ok()?;
    let [ValueRef::Integer(status), ValueRef::Blob(bytes)] = row[..] else {
        return None;
    };

    let status = StatusCode::from_u16(status.try_into().ok()?).ok()?;
    let (bytes, is_last) = (body.slice_ref(bytes), frame.is_done());
    Some((status, Part { bytes, is_last }))
}
