//! Forwards bytes between a client and its connection to the engine.
//!
//! ```text
//!            client_in ─► Requests ─► engine_out
//!  client ◄►                 │ ConnectionState (guard, slots) ◄► engine
//!            client_out ◄─ Replies ◄─ engine_in
//! ```
//!
//! Each of the four buffers is bounded: if one side cannot take more, the other side is not read.
//! When the client disconnects, its statements are interrupted. The remaining replies of the engine
//! are read and dropped before the connection to the engine is closed.
//!
//! libdqlite (1.18.2 to 1.18.7) never ends the transaction of a statement whose socket is closed in
//! the middle of a result, and a node with an unread result never stops.

mod peer_streams;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dqlite_proto::{Code, Failure, Response};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;

use super::buffer::poll_drain;
use super::busy_poll::{AwaitedMessage, BusyPoll};
use super::client_stream::Client;
use super::connection_state::{ConnectionState, GatewayState, InterruptReason, message};
use super::counters::{RefusalReason, add};
use super::cpu_yield;
use super::local_session;
use super::membership_requests;
use super::replies::{self, Replies};
use super::requests::{self, Requests};
use super::socket::{EdgeSocket, ReadAttempt};
use super::timeouts::{ConnectionTimer, ExceededLimit};
use crate::peer::authorization::{PeerAuthorizer, PeerIdentity};

/// Time after which a polling connection lets others run.
const POLL_TURN: Duration = Duration::from_micros(50);

/// The progress of the gateway's stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Connections live as long as their clients want.
    Serving,
    /// A connection ends as soon as all its replies are sent.
    Draining,
    /// Clients are disconnected. The remaining replies of the engine are read and dropped.
    Cutting,
}

/// The arguments of a relay besides its two streams.
#[derive(Clone, Debug)]
pub(super) struct RelayContext {
    pub(super) gateway: Arc<GatewayState>,
    pub(super) phase: watch::Receiver<Phase>,
    /// Authorises raft streams; knows the engine and this node's address.
    pub(super) peers: Arc<PeerAuthorizer>,
    /// Time limit of the authorisation.
    pub(super) authorization_timeout: Duration,
}

/// Serves one client until either side closes; `first` was already read from it.
pub(super) async fn run<C: Client>(
    client: C,
    engine: EdgeSocket,
    first: &[u8],
    permit: OwnedSemaphorePermit,
    mut around: RelayContext,
) {
    let mut relay = Relay::new(client, engine, first, &around);
    loop {
        let now = *around.phase.borrow_and_update();
        if now >= Phase::Draining && !relay.leaving {
            relay.leaving = true;
            relay.must_report_stop = true;
        }
        if now == Phase::Cutting {
            relay.disconnect_client();
        }
        let event = tokio::select! {
            event = std::future::poll_fn(|context| relay.poll(context)) => event,
            changed = around.phase.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };
        match event {
            RelayEvent::Over => return,
            RelayEvent::Awake => tokio::task::yield_now().await,
            RelayEvent::Change(message) => {
                let peers = Arc::clone(&around.peers);
                let asking = async move { membership_requests::ask(&peers, &message).await };
                relay.change = Some(Box::pin(asking));
            }
            RelayEvent::Connect(identity, message) => {
                if !relay.authorizes(&identity, &around).await {
                    return;
                }
                drop(permit);
                let forwarded = relay.forward_raft_stream(identity.id, &message, around.phase);
                if let Err(reason) = forwarded.await {
                    tracing::debug!("stream from {} ended: {reason}", identity.address);
                }
                return;
            }
            RelayEvent::Link(identity) => {
                let links = Arc::clone(&around.gateway.links);
                let Ok(_link) = links.try_acquire_owned() else {
                    return;
                };
                if !relay.authorizes(&identity, &around).await {
                    return;
                }
                drop(permit);
                if let Err(reason) = relay.answer_link(around.phase).await {
                    tracing::debug!("link from {} ended: {reason}", identity.address);
                }
                return;
            }
            RelayEvent::ReadLocally(name) => return relay.read_locally(&name, around).await,
            RelayEvent::Copy(identity) => {
                if !relay.may_copy(&identity, &around).await {
                    return;
                }
                drop(permit);
                if let Err(reason) = relay.send_files(around).await {
                    tracing::debug!("copy to {} ended: {reason}", identity.address);
                }
                return;
            }
        }
    }
}

/// Events that need more than the relay itself.
enum RelayEvent {
    Over,
    /// The next message probably arrives soon: poll for it instead of sleeping.
    Awake,
    Change(Bytes),
    Connect(PeerIdentity, Bytes),
    Link(PeerIdentity),
    Copy(PeerIdentity),
    ReadLocally(String),
}

type PendingChange = Pin<Box<dyn Future<Output = Response> + Send>>;

struct Relay<C> {
    /// `None` after the client has disconnected. Replies are dropped then.
    client: Option<C>,
    engine: EdgeSocket,
    /// True after the engine has closed its side.
    engine_gone: bool,
    client_in: BytesMut,
    engine_out: BytesMut,
    engine_in: BytesMut,
    client_out: BytesMut,
    requests: Requests,
    replies: Replies,
    connection: ConnectionState,
    /// The membership change that is running. No request after it is processed meanwhile.
    change: Option<PendingChange>,
    /// A membership change that waits for the replies before it.
    next_change: Option<Bytes>,
    /// No more requests are accepted. The relay ends when all replies are sent.
    leaving: bool,
    /// The node stops, and the client must be told after its last reply.
    must_report_stop: bool,
    timer: ConnectionTimer,
    busy_poll: BusyPoll,
}

impl<C: Client> Relay<C> {
    fn new(client: C, engine: EdgeSocket, first: &[u8], around: &RelayContext) -> Self {
        let gateway = Arc::clone(&around.gateway);
        let certificate = client.certificate();
        let may_administrate = gateway.security.may_administrate(certificate.as_ref());
        Self {
            client: Some(client),
            engine,
            engine_gone: false,
            client_in: BytesMut::new(),
            engine_out: BytesMut::from(first),
            engine_in: BytesMut::new(),
            client_out: BytesMut::new(),
            requests: Requests::new(),
            replies: Replies::new(),
            timer: ConnectionTimer::new(gateway.limits),
            busy_poll: BusyPoll::new(Instant::now()),
            connection: ConnectionState::new(gateway, may_administrate, Arc::clone(&around.peers)),
            change: None,
            next_change: None,
            leaving: false,
            must_report_stop: false,
        }
    }

    /// Ready at the end of the connection, or when the task has something to do.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<RelayEvent> {
        self.timer.now = Instant::now();
        let turn = self.timer.now + POLL_TURN;
        loop {
            let mut moved = self.poll_change(context);
            moved |= self.poll_client_in(context);
            match self.advance_requests() {
                Ok(passed) => moved |= passed,
                Err(event) => return Poll::Ready(event),
            }
            let (input, output) = (&mut self.engine_in, &mut self.engine_out);
            moved |= self.connection.poll_group(input, output, context);
            moved |= self.poll_engine_out(context);
            moved |= self.poll_engine_in(context);
            moved |= self.advance_replies();
            moved |= self.poll_client_out(context);
            if self.report_stop() {
                continue;
            }
            if self.is_over() {
                return Poll::Ready(RelayEvent::Over);
            }
            if !moved && !self.poll_timer(context) {
                let Some(wait) = self.awaited_message() else {
                    if self.connection.reads_beside_engine() {
                        // Readers keep this thread busy. Each step of a commit would wait for the
                        // end of its time slice.
                        cpu_yield::yield_now();
                    }
                    return Poll::Pending;
                };
                if !self.poll_for(wait, turn) {
                    return Poll::Ready(RelayEvent::Awake);
                }
            }
        }
    }

    /// The message to poll for, if this is the only active client and everything received was
    /// forwarded.
    fn awaited_message(&mut self) -> Option<AwaitedMessage> {
        let owes = self.connection.guard.slots().owed_by_engine() > 0;
        let others = self.connection.set_awaiting_reply(owes, self.timer.now) - usize::from(owes);
        let wait = if owes {
            AwaitedMessage::Reply
        } else {
            AwaitedMessage::Request
        };
        let open = self.client.is_some() && !self.leaving && !self.engine_gone;
        let passed = self.client_out.is_empty() && self.engine_out.is_empty();
        let asks = self.change.is_some() || self.next_change.is_some();
        let asks = asks || self.connection.is_queued();
        let next = (open && passed && !asks).then_some((wait, self.connection.replies_done));
        let awake = self.busy_poll.should_poll(next, self.timer.now);
        let has_cpu =
            self.connection.gateway.may_busy_poll && !cpu_yield::is_paused(self.timer.now);
        (awake && others == 0 && has_cpu).then_some(wait)
    }

    /// Polls for the message until it arrives, or until other connections must run.
    fn poll_for(&mut self, wait: AwaitedMessage, turn: Instant) -> bool {
        while self.timer.now < turn {
            let looked = match (wait, &mut self.client) {
                (AwaitedMessage::Reply, _) => self.engine.try_read(&mut self.engine_in),
                (AwaitedMessage::Request, Some(client)) => client.try_read(&mut self.client_in),
                (AwaitedMessage::Request, None) => ReadAttempt::Unsupported,
            };
            self.timer.now = Instant::now();
            match looked {
                ReadAttempt::Nothing => cpu_yield::yield_now(),
                ReadAttempt::Unsupported => return false,
                ReadAttempt::Read(read) => {
                    match wait {
                        AwaitedMessage::Reply => self.process_engine_read(&read),
                        AwaitedMessage::Request => self.process_client_read(&read),
                    }
                    return true;
                }
            }
        }
        false
    }

    fn is_over(&mut self) -> bool {
        let told = self.client.is_none() || self.client_out.is_empty();
        if self.engine_gone {
            return told;
        }
        if self.client.is_none() {
            return self.connection.guard.slots().owed_by_engine() == 0;
        }
        let asked = self.change.is_some() || self.next_change.is_some();
        self.leaving && told && !asked && self.connection.guard.slots().is_empty()
    }

    /// Handles a client that has disconnected or must be disconnected.
    fn disconnect_client(&mut self) {
        self.client = None;
        self.client_out.clear();
        self.next_change = None;
        self.change = None;
        self.abandon_statements();
        self.timer.draining_since.get_or_insert(self.timer.now);
    }

    /// Interrupts the statements, because the client no longer waits for them.
    fn abandon_statements(&mut self) {
        self.leaving = true;
        self.requests.close(&mut self.connection);
        if self.connection.guard.slots().owed_by_engine() > 0 {
            if self.connection.interrupt_reason != Some(InterruptReason::Abandoned) {
                add(&self.connection.gateway.counters.abandoned, 1);
            }
            self.connection
                .interrupt_statements(InterruptReason::Abandoned);
        }
    }

    fn poll_change(&mut self, context: &mut Context<'_>) -> bool {
        let Some(asking) = &mut self.change else {
            return false;
        };
        let Poll::Ready(response) = asking.as_mut().poll(context) else {
            return false;
        };
        self.change = None;
        self.connection.guard.slots().answer(message(&response));
        true
    }

    fn poll_client_in(&mut self, context: &mut Context<'_>) -> bool {
        let wanted = self.requests.wanted();
        let Some(client) = self.client.as_mut() else {
            return false;
        };
        if self.leaving || self.engine_gone || self.client_in.len() >= wanted {
            return false;
        }
        let Poll::Ready(read) = client.poll_fill(&mut self.client_in, context) else {
            return false;
        };
        self.process_client_read(&read);
        true
    }

    /// Processes a read from the client.
    fn process_client_read(&mut self, read: &io::Result<usize>) {
        match read {
            Err(_) => self.disconnect_client(),
            Ok(0) => self.abandon_statements(),
            Ok(read) => {
                self.timer.heard = self.timer.now;
                add(&self.connection.gateway.counters.bytes_in, *read);
            }
        }
    }

    /// Returns true if any request was forwarded.
    fn advance_requests(&mut self) -> Result<bool, RelayEvent> {
        if self.leaving || self.change.is_some() {
            return Ok(false);
        }
        if let Some(change) = self.next_change.take() {
            if self.connection.guard.slots().is_empty() {
                return Err(RelayEvent::Change(change));
            }
            self.next_change = Some(change);
            return Ok(false);
        }
        let before = self.client_in.len();
        let next = self.requests.advance(
            &mut self.client_in,
            &mut self.engine_out,
            &mut self.connection,
        );
        match next {
            requests::RequestStep::Starved | requests::RequestStep::Held => {}
            requests::RequestStep::Change(change) => self.next_change = Some(change),
            requests::RequestStep::End => {
                self.leaving = true;
                self.client_in.clear();
            }
            requests::RequestStep::Connect {
                id,
                address,
                message,
            } => return Err(RelayEvent::Connect(PeerIdentity { id, address }, message)),
            requests::RequestStep::Link { id, address } => {
                return Err(RelayEvent::Link(PeerIdentity { id, address }));
            }
            requests::RequestStep::ReadLocally { name } => {
                return Err(RelayEvent::ReadLocally(name));
            }
            requests::RequestStep::Copy { id, address } => {
                return Err(RelayEvent::Copy(PeerIdentity { id, address }));
            }
        }
        Ok(self.client_in.len() != before)
    }

    fn poll_engine_out(&mut self, context: &mut Context<'_>) -> bool {
        if self.engine_gone {
            return false;
        }
        match poll_drain(&mut self.engine, &mut self.engine_out, context) {
            Poll::Ready(Ok(taken)) => taken > 0,
            Poll::Ready(Err(_)) => {
                // Replies that the engine has already sent are still read.
                self.engine_out.clear();
                self.leaving = true;
                false
            }
            Poll::Pending => false,
        }
    }

    fn poll_engine_in(&mut self, context: &mut Context<'_>) -> bool {
        if self.engine_gone || self.client_out.len() >= replies::MAX_WAITING {
            return false;
        }
        let Poll::Ready(read) = self.engine.poll_fill(&mut self.engine_in, context) else {
            return false;
        };
        self.process_engine_read(&read);
        true
    }

    /// Processes a read from the engine.
    fn process_engine_read(&mut self, read: &io::Result<usize>) {
        self.engine_gone = !read.as_ref().is_ok_and(|read| *read > 0);
    }

    fn advance_replies(&mut self) -> bool {
        let before = (self.engine_in.len(), self.client_out.len());
        let advanced = self.replies.advance(
            &mut self.engine_in,
            &mut self.client_out,
            &mut self.connection,
        );
        if advanced.is_err() {
            tracing::error!("the engine does not follow the protocol; its connection is closed");
            self.engine_gone = true;
            self.engine_in.clear();
        }
        if self.client.is_none() {
            self.client_out.clear();
        }
        (self.engine_in.len(), self.client_out.len()) != before
    }

    fn poll_client_out(&mut self, context: &mut Context<'_>) -> bool {
        let Some(client) = self.client.as_mut() else {
            return false;
        };
        match poll_drain(client, &mut self.client_out, context) {
            Poll::Ready(Ok(taken)) => {
                if taken > 0 {
                    self.timer.told = self.timer.now;
                    add(&self.connection.gateway.counters.bytes_out, taken);
                }
                taken > 0
            }
            Poll::Ready(Err(_)) => {
                self.disconnect_client();
                true
            }
            Poll::Pending => false,
        }
    }

    /// Checks the time limits if it is time to. Returns true if that changed something.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        let full = self.client_in.len() >= self.requests.wanted();
        let pending = super::timeouts::PendingWork {
            owed: self.connection.guard.slots().len(),
            running: self
                .connection
                .guard
                .slots()
                .asked()
                .is_some_and(|asked| asked.runs())
                .then_some(self.connection.replies_done),
            between: self.requests.is_between(&self.client_in),
            untold: !self.client_out.is_empty(),
            unread: full && self.client.is_some(),
        };
        let Poll::Ready(overdue) = self.timer.poll(&pending, context) else {
            return false;
        };
        let Some(overdue) = overdue else {
            return true;
        };
        match overdue {
            ExceededLimit::Statement(limit) => {
                if self.connection.interrupt_reason.is_none() {
                    add(&self.connection.gateway.counters.timeouts, 1);
                    self.connection.blocked = true;
                    self.connection
                        .interrupt_statements(InterruptReason::TimedOut(limit));
                }
            }
            ExceededLimit::Idle => self.close(RefusalReason::Idle),
            ExceededLimit::IdleInTransaction => {
                if self.connection.handle.in_transaction() {
                    self.close(RefusalReason::IdleInTransaction);
                }
            }
            ExceededLimit::Request => self.close(RefusalReason::Stalled),
            ExceededLimit::Reply => {
                self.connection
                    .gateway
                    .counters
                    .refuse(RefusalReason::SlowReader);
                self.disconnect_client();
            }
            ExceededLimit::Unread => {
                if self.client.as_ref().is_some_and(Client::has_left) {
                    self.disconnect_client();
                }
            }
            ExceededLimit::Drain => {
                add(&self.connection.gateway.counters.slow_drains, 1);
                tracing::warn!("the engine takes over a minute to end what nobody waits for");
            }
        }
        true
    }

    /// Closes the connection after a time limit. The client first gets the reason as a failure,
    /// unless a reply is due, for which it would take the failure.
    fn close(&mut self, reason: RefusalReason) {
        self.connection.gateway.counters.refuse(reason);
        let is_idle = self.client_out.is_empty() && self.connection.guard.slots().is_empty();
        let text = self.connection.gateway.limits.closing_text(reason);
        let Some(text) = text.filter(|_| is_idle && self.client.is_some()) else {
            self.disconnect_client();
            return;
        };
        self.send_closing_reason(&text);
        self.leaving = true;
    }

    /// Tells the client that the node stops, if it must be told and no reply is due. Clients
    /// without a database only ask for the leader, and are not told.
    fn report_stop(&mut self) -> bool {
        let reports = self.must_report_stop
            && self.client.is_some()
            && !self.engine_gone
            && self.connection.has_database()
            && self.connection.guard.slots().is_empty();
        if reports {
            self.must_report_stop = false;
            self.send_closing_reason("the node was stopped; connect again to find the new leader");
        }
        reports
    }

    /// Sends the reason for closing the connection.
    fn send_closing_reason(&mut self, reason: &str) {
        // A request that arrives from now on is not executed, and this code makes clients repeat it
        // on a new connection.
        let failure = Response::Failure(Failure {
            code: Code::NOT_LEADER,
            message: format!("closed by the node: {reason}"),
        });
        self.client_out.extend_from_slice(&message(&failure));
        self.client_in.clear();
    }

    /// Answers all further requests from the memory of this node. The engine is not needed.
    async fn read_locally(mut self, name: &str, around: RelayContext) {
        if let Some(client) = self.client.take() {
            let buffers = (self.client_in.split(), self.client_out.split());
            drop(self);
            local_session::run(client, buffers, name, around).await;
        }
    }
}
