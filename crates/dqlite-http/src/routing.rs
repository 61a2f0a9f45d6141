//! Brings a request to the leader, and decides what its client hears if that fails.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::Bytes;
use hyper::StatusCode;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::baton::Baton;
use crate::body_analysis::{self, Summary};
use crate::caller::{Call, CallResult};
use crate::error::Refusal;
use crate::host::{Host, Leader};
use crate::limits::{LEADER_TIMEOUT, SMALL_BYTES};
use crate::metrics::Metrics;
use crate::relay::{Relay, Unanswered};
use crate::reply::Reply;
use crate::request::{Body, Endpoint};
use crate::request_limits::Places;
use crate::streams::Streams;
use crate::tokens::{Tokens, Verified};

const RETRY_DELAY: Duration = Duration::from_millis(25);
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Gateway {
    pub(crate) host: Arc<dyn Host>,
    tokens: Tokens,
    pub(crate) streams: Arc<Streams>,
    pub(crate) metrics: Arc<Metrics>,
    places: Places,
    relay: Arc<Relay>,
}

/// A reply, and whether its request has gone to another node.
pub(crate) struct Routed {
    pub(crate) reply: Reply,
    pub(crate) is_relayed: bool,
}

impl Gateway {
    pub(crate) fn new(host: Arc<dyn Host>, max_streams: usize, metrics: Arc<Metrics>) -> Self {
        let streams = Streams::new(Arc::clone(&host), max_streams, Arc::clone(&metrics));
        let responses = streams.responses.clone();
        let relay = Relay::new(Arc::clone(&host), responses, Arc::clone(&metrics));
        Self {
            host,
            tokens: Tokens::default(),
            streams: Arc::new(streams),
            metrics,
            places: Places::new(max_streams),
            relay: Arc::new(relay),
        }
    }

    /// Checks a token. Returns `None` in a cluster without TLS, which has no tokens.
    pub(crate) fn verify(&self, token: &str) -> Result<Option<Arc<Verified>>, Refusal> {
        match self.host.tls() {
            Some(tls) => self.tokens.check(tls, self.host.revoked(), token).map(Some),
            None => Ok(None),
        }
    }

    /// Ends idle streams, sessions and links, until the runtime stops.
    pub(crate) async fn expire(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.streams.expire();
            self.places.forget_unused();
            self.relay.close_idle();
        }
    }

    /// `bytes` is the body of the call as it has arrived. `run_here` gives it to a session of this
    /// node, and returns `None` if that session's thread has panicked.
    pub(crate) async fn route<F: Future<Output = Option<CallResult>>>(
        &self,
        call: &Arc<Call>,
        bytes: &[u8],
        run_here: impl Fn(Arc<Call>) -> F,
    ) -> Routed {
        let (mut is_relayed, mut was_lost) = (false, false);
        let _place = match self.places.take(call).await {
            Ok(place) => place,
            Err(refusal) => {
                let reply = self.refuse(call, refusal).await;
                return Routed { reply, is_relayed };
            }
        };

        // The search begins with the first failure. A write may have waited for the lock and
        // for a drain until then, and must still reach the successor.
        let mut first_failure = None;
        let reply = loop {
            let answered = match self.host.leader() {
                Leader::Here => match run_here(Arc::clone(call)).await {
                    Some(answer) => answer.map_err(Unanswered::Refused),
                    None => Err(Unanswered::Lost("its session has failed".to_owned())),
                },
                Leader::At(leader) => {
                    is_relayed = true;
                    self.relay.send(leader, call, bytes).await
                }
                Leader::Unknown => Err(Unanswered::Refused(Refusal::unavailable(
                    "this node has known no leader for 10 s",
                ))),
            };

            match answered {
                Ok(reply) => break reply,
                Err(Unanswered::Refused(refusal)) => {
                    let searched = first_failure.get_or_insert_with(Instant::now).elapsed();
                    if !refusal.is_passing() || searched >= LEADER_TIMEOUT {
                        break self.refuse(call, refusal).await;
                    }
                }
                Err(Unanswered::Lost(why)) if Summary::of(&call.body).may_commit => {
                    self.metrics.count_unknown_outcome();
                    break Reply::whole(
                        StatusCode::OK,
                        body_analysis::unknown_outcome(&call.body, &why),
                    );
                }
                // A query runs once more. If it has crashed the leader, it must not crash them all.
                Err(Unanswered::Lost(_)) if call.body.baton.is_none() && !was_lost => {
                    (was_lost, first_failure) = (true, Some(Instant::now()));
                }
                Err(Unanswered::Lost(why)) => {
                    break self.refuse(call, Refusal::unavailable(why)).await;
                }
            }
            sleep(RETRY_DELAY).await;
        };
        Routed { reply, is_relayed }
    }

    /// Answers a request that has had no effect.
    ///
    /// A client forgets its stream after a 503, and would commit the rest of its transaction
    /// statement by statement. So a request with a baton gets a 200, from a lost stream.
    pub(crate) async fn refuse(&self, call: &Arc<Call>, refusal: Refusal) -> Reply {
        if call.body.baton.is_none() || !refusal.is_passing() {
            return Reply::refused(&refusal);
        }
        let answered = self.streams.run_lost(call, refusal).await;
        answered.unwrap_or_else(|refusal| Reply::refused(&refusal))
    }
}

/// Refuses a request that has this baton, and a body that begins so. Its transaction stays open.
pub(crate) fn refuse_body(
    endpoint: Endpoint,
    baton: Option<&Baton>,
    start: &[u8],
    refusal: &Refusal,
) -> Reply {
    match baton {
        Some(baton) if baton.contents().may_have_transaction() => {
            let body =
                body_analysis::refused_in_transaction(endpoint, start, baton, &refusal.error);
            Reply::whole(StatusCode::OK, body)
        }
        _ => Reply::refused(refusal),
    }
}

/// Decodes a body. A large one takes long, and must not delay the other requests of its thread.
pub(crate) async fn decode(endpoint: Endpoint, bytes: &Bytes) -> Result<Body, Refusal> {
    if bytes.len() <= SMALL_BYTES {
        return Body::decode(endpoint, bytes);
    }
    let bytes = bytes.clone();
    let decoded = spawn_blocking(move || Body::decode(endpoint, &bytes)).await;
    decoded.map_err(Refusal::unavailable)?
}
