//! Finds the stream and the session of a request, and runs the threads of the sessions.
//!
//! ```text
//! any thread:        dispatch ─► parked stream, pool or new session ─► inbox
//! session's thread:  inbox ─► `run` ─► park the stream, or free the session ─► answer ─► stay
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Failure};
use tokio::task::spawn_blocking;

use crate::baton::Baton;
use crate::caller::{Asked, Call, CallResult, Caller, Stay, Waiter};
use crate::error::Refusal;
use crate::host::Host;
use crate::json;
use crate::limits::all_responses_bytes;
use crate::metrics::Metrics;
use crate::output::{Head, Output};
use crate::parked::Parked;
use crate::pool::{Found, Pool};
use crate::reply::{Budget, is_short};
use crate::request::Endpoint;
use crate::session::Session;
use crate::stream::{Inbox, Job, Stream, Turn, Worker};
use crate::{body_analysis, run};

/// How often an idle session looks at the timeouts of the node.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The streams of this node.
pub(crate) struct Streams {
    host: Arc<dyn Host>,
    parked: Parked,
    pool: Pool,
    metrics: Arc<Metrics>,
    pub(crate) responses: Budget,
    /// The option of this node.
    drops_keep_rows: bool,
}

/// The thread of a session. If it ends in any way, the job in its inbox is refused.
struct Thread {
    streams: Arc<Streams>,
    inbox: Arc<Inbox>,
    refusal: Refusal,
}

impl Streams {
    pub(crate) fn new(host: Arc<dyn Host>, max_streams: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            drops_keep_rows: host.drops_keep_rows(),
            parked: Parked::new(max_streams, Arc::clone(&metrics)),
            pool: Pool::new(max_streams),
            responses: Budget::new(all_responses_bytes(host.memory_limit())),
            host,
            metrics,
        }
    }

    pub(crate) fn expire(&self) {
        self.responses
            .resize(all_responses_bytes(self.host.memory_limit()));
        self.pool.close_idle();
        self.parked.expire(self.pool.is_exhausted());
    }

    /// Gives a request to the thread of its session, or refuses it. This does not block.
    pub(crate) fn dispatch(self: &Arc<Self>, asked: Asked) {
        self.dispatch_on(None, asked);
    }

    /// Answers a request for which no leader has had room. It finds its stream lost, and gets no
    /// session.
    pub(crate) async fn run_lost(self: &Arc<Self>, call: &Arc<Call>, why: Refusal) -> CallResult {
        let (caller, answer) = Waiter::new();
        let (streams, call, cause) = (Arc::clone(self), Arc::clone(call), why.clone());

        // The lexer may take long for the steps, although none runs.
        spawn_blocking(move || {
            drop(streams.take_parked(&call));
            let stream = stream_without_entry(&call);
            let asked = Asked { call, caller };
            if let Some((answer, caller)) = streams.run(Job { asked, stream }, Err(cause)) {
                caller.answer(answer);
            }
        });
        answer.await.unwrap_or(Err(why))
    }

    /// `own` is the session on whose thread this is called.
    fn dispatch_on(self: &Arc<Self>, own: Option<&Arc<Inbox>>, asked: Asked) {
        let call = Arc::clone(&asked.call);
        let found = self.take_parked(&call);
        let mut stream = found.unwrap_or_else(|| stream_without_entry(&call));
        stream.notice_ended_session(&self.metrics);
        let mut job = Box::new(Job { asked, stream });

        let mut is_new = false;
        if !job.stream.has_session() {
            let worker = match self.pool.find(&call.client.key, own) {
                Ok(Found::Idle(worker)) => Ok(worker),
                Ok(Found::Place(place)) => {
                    is_new = true;
                    Worker::new(&call.client.address, place).map_err(cannot_open)
                }
                Err(refusal) => Err(refusal),
            };
            match worker {
                Ok(worker) => job.stream.worker = Some(worker),
                Err(refusal) => return self.refuse(*job, refusal),
            }
        }

        let worker = job
            .stream
            .worker
            .as_ref()
            .expect("the stream has a session");
        let inbox = Arc::clone(worker.inbox());
        match inbox.put(job) {
            Ok(()) if is_new => self.start_thread(&call, inbox),
            Ok(()) => {}
            Err(job) => self.refuse(*job, session_has_ended()),
        }
    }

    fn take_parked(&self, call: &Call) -> Option<Stream> {
        self.parked
            .take(call.body.baton.as_ref()?, &call.client.key)
    }

    /// Refuses a job that has not run. Its baton stays valid, so the request can be sent again.
    fn refuse(&self, Job { asked, mut stream }: Job, refusal: Refusal) {
        stream.lose_session(&self.metrics);

        // The baton alone tells what else a stream has lost.
        if let Some(baton) = &asked.call.body.baton
            && (!stream.is_empty() || stream.contents().is_none())
        {
            let key = &asked.call.client.key;
            self.parked.add(baton.clone(), key, stream);
        }
        asked.caller.answer(Err(refusal));
    }

    fn start_thread(self: &Arc<Self>, call: &Call, inbox: Arc<Inbox>) {
        let control = Arc::clone(&inbox.control);
        let mut thread = Thread {
            streams: Arc::clone(self),
            inbox,
            refusal: cannot_open("the node stops, or has too many connections or threads"),
        };
        let serve = move |session: Result<&mut dyn Session, Failure>| match session {
            Ok(session) => thread.serve(session),
            Err(failure) => thread.fail(failure),
        };

        let (database, credential) = (&call.client.key.database, call.client.credential.clone());
        let started = (self.host).start_session(database, credential, control, Box::new(serve));
        if let Err(reason) = started {
            tracing::debug!("start a session for SQL over HTTP: {reason}");
        }
    }

    /// Runs a request. Returns its answer, unless that has left in parts.
    fn run(
        &self,
        Job { asked, mut stream }: Job,
        session: Result<&mut dyn Session, Refusal>,
    ) -> Option<(CallResult, Box<dyn Caller>)> {
        let Asked { call, caller } = asked;
        let (body, presence) = (&call.body, caller.presence());
        let mut out = Output::new(&self.responses, caller);

        let control = stream.worker.as_ref().map(|it| Arc::clone(it.control()));
        if let Some(control) = &control {
            control.begin_request(&call.client.address, Arc::clone(&presence), out.deadline);
        }
        if body.endpoint == Endpoint::Cursor {
            let forecast = run::forecast(body, &stream);
            out.become_cursor(control.clone(), (forecast, stream.counters()));
        }

        stream.drops_keep_rows |= self.drops_keep_rows || call.drops_keep_rows;
        let session = session.map(|it| it as &mut dyn Session);
        let mut turn = Turn::new(stream, out, session, &self.metrics);
        // A follower's option is not enough here, because the drop may come through another node.
        if !self.drops_keep_rows
            && let Some(error) = body_analysis::lone_pragma(body)
        {
            turn.halt(error);
        }

        match body.endpoint {
            Endpoint::Pipeline => run::pipeline(&mut turn, body),
            Endpoint::Cursor => run::cursor(&mut turn, body),
        }
        let refusal = turn.refusal();
        let (mut stream, mut out) = turn.end();
        if let Some(control) = control {
            control.end_request();
        }

        // A BEGIN may get the write lock just after its client has left. Nobody learns the baton,
        // so all writers would wait until the stream expires.
        if stream.has_open_transaction() && presence.has_left() {
            stream.lose_session(&self.metrics);
        }

        if let (Head::Unsent, Some(refusal)) = (out.head(), refusal) {
            return out.refuse(refusal);
        }
        // The stream waits for its baton before the client learns that the request has ended.
        self.keep(&call, stream, &mut out);
        out.finish()
    }

    /// Frees the session unless the stream needs it, parks the stream, and writes its baton.
    fn keep(&self, call: &Call, mut stream: Stream, out: &mut Output) {
        let key = &call.client.key;
        if !stream.needs_session()
            && let Some(worker) = stream.worker.take()
        {
            self.pool.give_back(key, worker);
        }

        if let Head::Sent(baton) = out.head() {
            match baton.filter(Baton::names_stream) {
                Some(baton) => self.parked.add(baton, key, stream),
                None => debug_assert!(stream.contents().is_none(), "queries left state"),
            }
            return;
        }

        let mut baton = None;
        if !call.body.closes() {
            baton = Baton::new(stream.contents(), stream.counters());
            if stream.holds_lock() {
                baton = baton.map(Baton::with_lock);
            }
            if let Some(baton) = baton.as_ref().filter(|_| !stream.is_empty()) {
                self.parked.add(baton.clone(), key, stream);
            }
        }
        match call.body.endpoint {
            Endpoint::Pipeline => json::end_results(&mut out.bytes, baton.as_ref()),
            Endpoint::Cursor => out.prepend_head(baton.as_ref()),
        }
    }
}

impl Thread {
    fn serve(&mut self, session: &mut dyn Session) {
        self.refusal = session_has_ended();
        let Self { streams, inbox, .. } = &*self;
        if let Some(probe) = session.lock_probe() {
            inbox.control.set_lock_probe(probe);
        }

        while let Some(job) = self.next_job(session) {
            // The other idle sessions are as old, and each would cost the request one attempt.
            if !job.stream.needs_session() && session.is_outdated() {
                streams.pool.close_all(&job.asked.call.client.key);
                return streams.refuse(*job, session_has_ended());
            }

            // This comes first, because the pool has the session before the answer leaves.
            inbox.has_guest.store(true, Ordering::Relaxed);
            let next = match streams.run(*job, Ok(session)) {
                Some((answer, caller)) if is_short(&answer) && !inbox.control.is_ending() => {
                    let has_job = || inbox.has_job();
                    caller.answer_and_stay(answer, &Stay::new(&inbox.control, &has_job))
                }
                Some((answer, caller)) => {
                    caller.answer(answer);
                    None
                }
                None => None,
            };
            inbox.has_guest.store(false, Ordering::Relaxed);

            if let Some(asked) = next {
                streams.dispatch_on(Some(inbox), asked);
            }
        }
    }

    /// Returns `None` when the session must end.
    fn next_job(&self, session: &dyn Session) -> Option<Box<Job>> {
        let control = &self.inbox.control;
        let mut idle_since = None;

        while !control.is_ending() && !session.has_ended() {
            if let Some(job) = self.inbox.take() {
                return Some(job);
            }

            let now = Instant::now();
            if session.has_timed_out(*idle_since.get_or_insert(now)) {
                break;
            }
            control.sleep(None, now + IDLE_INTERVAL);
        }
        None
    }

    fn fail(&mut self, failure: Failure) {
        self.refusal = match failure.code {
            Code::AUTH => Refusal::forbidden(failure.message),
            Code::ERROR => Refusal::malformed(failure.message),
            _ => Refusal::unavailable(failure.message),
        };
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some(job) = self.inbox.close() {
            self.streams.refuse(*job, self.refusal.clone());
        }
    }
}

/// The stream of a request for which the node has stored none.
fn stream_without_entry(call: &Call) -> Stream {
    match &call.body.baton {
        Some(baton) => Stream::lost(baton, call.body.counters),
        None => Stream::new(call.body.counters),
    }
}

fn cannot_open(why: impl std::fmt::Display) -> Refusal {
    Refusal::unavailable(format_args!("open a session: {why}"))
}

fn session_has_ended() -> Refusal {
    Refusal::unavailable("its session has ended")
}
