//! Receives the requests of one client and sends its replies, within the timeouts of the node.
//!
//! The thread of the connection does everything. While it runs a statement, it looks at the socket
//! now and then, to notice an INTERRUPT or a client that has left.

mod busy_poll;
mod call;
mod cancellation;
mod http;
mod idle;
mod input;
mod keepalive;
mod large_request;
mod line;
mod lost_reply;
mod reader;
mod sleep;
mod slots;
mod socket;
mod tcp_options;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_http::MAX_PIPELINE_BYTES;
use dqlite_proto::session_state::SessionState;
use dqlite_proto::transaction_status::TransactionReport;
use dqlite_proto::{Code, Failure, RequestKind, Response, outcome};
use dqlite_store::LockProbe;
use parking_lot::Mutex;

use self::busy_poll::{BusyPoll, LastActive};
use self::input::{Input, KEPT_BYTES, LARGE_BYTES};
use self::keepalive::{Guard, Holders};
use self::line::Line;
use self::reader::{CHECK_INTERVAL, LARGE_REPLY_BYTES, SlowReader};
use self::slots::{Computing, Slots};
use self::socket::Patience;
use self::tcp_options::Probing;
use crate::config::NodeConfig;
use crate::config::runtime::RuntimeOptions;
use crate::resources::memory_budget::MemoryBudget;
use crate::resources::request_budget::Share;
use crate::status::counters::{Counters, RefusalReason, add};
use crate::status::line::LineHandle;
use crate::status::sessions::Orders;

pub(crate) use self::call::NoResult;
pub(crate) use self::cancellation::Cancellation;
pub(crate) use self::input::Request;
pub(crate) use self::sleep::Wakeup;
pub(crate) use self::socket::{Socket, Wait, has_ended};
pub(crate) use self::tcp_options::TcpOptions;

/// Replies are sent when this many bytes wait, or when they have waited for this long.
const MAX_UNSENT_BYTES: usize = 64 << 10;
const MAX_UNSENT_TIME: Duration = Duration::from_millis(1);
/// A running statement reads at most this far ahead. The end of a connection arrives only after all
/// its data.
const MAX_READ_AHEAD_BYTES: usize = 4 << 20;
/// A killed client that has paused in the middle of a result can learn the reason within this time.
const KILLED_READER_TIMEOUT: Duration = Duration::from_mins(5);

/// What all channels of a node share. A timeout of `None` is no limit.
#[derive(Debug)]
pub(crate) struct ChannelSettings {
    pub(crate) counters: Counters,
    pub(crate) max_request_bytes: u64,
    live: Arc<RuntimeOptions>,
    progress: Option<Duration>,
    /// The node stops, and has ended the input of all sockets.
    is_draining: AtomicBool,
    last_active: LastActive,
    holders: Holders,
    slots: Arc<Slots>,
    tcp: TcpOptions,
}

impl ChannelSettings {
    pub(crate) fn new(config: &NodeConfig, live: Arc<RuntimeOptions>) -> Self {
        Self {
            counters: Counters::default(),
            max_request_bytes: config.max_frame_bytes.into(),
            live,
            progress: timeout(config.progress_timeout),
            is_draining: AtomicBool::new(false),
            last_active: LastActive::default(),
            holders: Holders::default(),
            slots: Arc::new(Slots::for_this_machine()),
            tcp: TcpOptions::new(config),
        }
    }

    /// A follower relays an HTTP body whole. The limit applies to each of its statements later.
    fn max_bytes_of(&self, kind: u8) -> u64 {
        if RequestKind(kind) == RequestKind::PIPELINE {
            self.max_request_bytes.max(MAX_PIPELINE_BYTES)
        } else {
            self.max_request_bytes
        }
    }

    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }
}

/// The timeout of an option in seconds, for which 0 means none.
pub(crate) fn timeout(seconds: f64) -> Option<Duration> {
    (seconds > 0.0).then(|| Duration::from_secs_f64(seconds))
}

/// The connection cannot go on. The client has been told why, if that was possible.
#[derive(Debug)]
pub(crate) struct Closed;

/// What the client has open while its next request is awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientState {
    /// No request has arrived yet. Nothing after the first one is read, because raft may get the
    /// socket.
    New,
    NoDatabase,
    Database,
    Transaction,
    /// A transaction that holds the write lock.
    Writer,
}

impl ClientState {
    const fn has_transaction(self) -> bool {
        matches!(self, Self::Transaction | Self::Writer)
    }
}

/// The connection to one client.
#[derive(Debug)]
pub(crate) struct Channel {
    state: Mutex<State>,
    /// The tick of the coarse clock in which the running statement was last found not cancelled.
    polled_tick: AtomicI64,
    /// How often SQLite has reported progress.
    progress_calls: AtomicU64,
    /// The waits for the write lock that no call has counted yet.
    lock_wait_ns: AtomicU64,
}

#[derive(Debug)]
struct State {
    settings: Arc<ChannelSettings>,
    line: Line,
    input: Input,
    output: Vec<u8>,
    /// `None` until the node has a replica.
    memory: Option<Arc<MemoryBudget>>,
    /// `None` until the client has opened one.
    database: Option<Arc<str>>,
    /// The memory of the current request, if that is large.
    share: Option<Share>,
    /// The memory of `input`, while that is large.
    read_ahead: Option<Share>,
    /// When the request began that is being answered, and the one with the oldest unsent reply.
    request_begun: Instant,
    unsent_since: Instant,
    is_broken: bool,
    busy_poll: BusyPoll,
    looked: Instant,
    timing: Timing,
    orders: Arc<Orders>,
    cancellation: Option<Cancellation>,
    /// The number of the last call of the client's functions.
    calls: u64,
    has_sized_text: bool,
    /// What the client had open when the current request arrived.
    client: ClientState,
    guard: Option<Guard>,
    /// The holders in the running statement, if that is a renewal.
    renewal: Option<Weak<[i64]>>,
    /// The bytes that were written since the last request.
    replied_bytes: usize,
    reader: Option<SlowReader>,
    lock: Option<LockProbe>,
    computing: Computing,
    probing: Probing,
}

#[derive(Clone, Copy, Debug)]
enum Timing {
    /// The client has opened no database.
    Unlimited,
    Limited {
        default: Option<Duration>,
    },
}

impl Channel {
    /// `number` is unique among the channels with these settings.
    pub(crate) fn new(
        socket: Socket,
        settings: Arc<ChannelSettings>,
        number: u64,
    ) -> io::Result<Self> {
        socket.handle().set_write_timeout(settings.progress)?;
        Ok(Self::on(Line::Socket(socket), settings, number))
    }

    fn on(line: Line, settings: Arc<ChannelSettings>, number: u64) -> Self {
        let now = Instant::now();
        let state = Mutex::new(State {
            settings,
            line,
            input: Input::default(),
            output: Vec::new(),
            memory: None,
            database: None,
            share: None,
            read_ahead: None,
            request_begun: now,
            unsent_since: now,
            is_broken: false,
            busy_poll: BusyPoll::new(number),
            looked: now,
            timing: Timing::Unlimited,
            orders: Arc::default(),
            cancellation: None,
            calls: 0,
            has_sized_text: false,
            client: ClientState::New,
            guard: None,
            renewal: None,
            replied_bytes: 0,
            reader: None,
            lock: None,
            computing: Computing::default(),
            probing: Probing::Usual,
        });
        Self {
            state,
            polled_tick: AtomicI64::default(),
            progress_calls: AtomicU64::default(),
            lock_wait_ns: AtomicU64::default(),
        }
    }

    /// Limits the time of each later request by `statement_timeout`, or else by `default`.
    pub(crate) fn limit_statements(&self, default: Option<Duration>) {
        self.state.lock().timing = Timing::Limited { default };
    }

    /// Lets large requests wait for this memory.
    pub(crate) fn limit_requests(&self, memory: &Arc<MemoryBudget>) {
        self.state.lock().memory = Some(Arc::clone(memory));
    }

    /// Tells the channel which write lock its large requests may wait for, and lets it see whether
    /// a slow reader keeps writers waiting.
    pub(crate) fn watch_lock(&self, database: &str, lock: Option<LockProbe>) {
        let mut state = self.state.lock();
        (state.database, state.lock) = (Some(database.into()), lock);
    }

    /// What another thread needs to end the running statement or the connection.
    pub(crate) fn controls(&self) -> (Arc<Orders>, LineHandle) {
        let state = self.state.lock();
        (Arc::clone(&state.orders), state.line.handle())
    }

    /// Returns the time of the waits for the write lock since the last call.
    pub(crate) fn take_lock_wait(&self) -> Duration {
        Duration::from_nanos(self.lock_wait_ns.swap(0, Ordering::Relaxed))
    }

    /// Records that the client understands text with a length.
    pub(crate) fn allow_sized_text(&self) {
        self.state.lock().has_sized_text = true;
    }

    pub(crate) fn has_sized_text(&self) -> bool {
        self.state.lock().has_sized_text
    }

    /// Returns true if the client has left. A node that stops has ended the input itself.
    pub(crate) fn is_abandoned(&self) -> bool {
        let state = self.state.lock();
        state.line.has_ended(state.settings.is_draining())
    }

    /// Sends the waiting replies if it is time to, and waits for the next request.
    pub(crate) fn receive(&self, request: &mut Request, client: ClientState) -> Result<(), Closed> {
        let mut state = self.state.lock();
        request.release();
        state.release_memory();
        state.computing = Computing::default();
        state.guard.take_if(|_| client != ClientState::Writer);
        if state.settings.is_draining() && state.input.missing() > 0 {
            return Err(state.stop(client));
        }
        state.check_size()?;
        loop {
            if let Some(header) = state.large_request() {
                state.receive_large(header, request, client)?;
            } else if !state.input.take(request) {
                state.flush()?;
                state.shrink_buffers();
                state.wait_for_input(client)?;
                state.check_size()?;
                continue;
            }

            // A RETURN that comes after the end of its statement is dropped.
            if request.kind() != RequestKind::RETURN || state.calls == 0 {
                break;
            }
            request.release();
            state.release_memory();
            state.check_size()?;
        }
        state.check_killed()?;
        state.set_probing(Probing::Usual);
        // A client that has sent several requests at once may still read the first result.
        state.reader.take_if(|it| it.has_caught_up());
        state.replied_bytes = 0;

        let now = Instant::now();
        if state.output.is_empty() {
            state.unsent_since = now;
        } else if now - state.unsent_since >= MAX_UNSENT_TIME {
            state.flush()?;
        }
        (state.request_begun, state.looked, state.client) = (now, now, client);
        state.cancellation = request.is_cancelled.then_some(Cancellation::Interrupt);
        add(&state.settings.counters.requests, 1);
        Ok(())
    }

    /// Sends a message, or the beginning of one. An error shows at the next request, too.
    pub(crate) fn send(&self, bytes: &[u8]) -> Result<(), Closed> {
        add(&self.state.lock().settings.counters.replies, 1);
        self.send_part(bytes)
    }

    pub(crate) fn send_part(&self, bytes: &[u8]) -> Result<(), Closed> {
        let mut state = self.state.lock();
        if state.output.len() + bytes.len() < MAX_UNSENT_BYTES {
            state.output.extend_from_slice(bytes);
            return Ok(());
        }
        state.flush()?;
        state.write(bytes)?;

        // Further rows would only fill the node's memory.
        if state.line.socket().is_ok_and(|it| it.has_postponed()) {
            return Err(Closed);
        }
        Ok(())
    }

    pub(crate) fn reply(&self, response: &Response) {
        let mut state = self.state.lock();
        add(&state.settings.counters.replies, 1);
        response.encode(&mut state.output);
    }

    /// Sends the state of the session, which is no reply of its own.
    pub(crate) fn send_state(&self, session: &SessionState) {
        session.encode(&mut self.state.lock().output);
    }

    /// Replies, and reports the transaction if the client is one of ours.
    pub(crate) fn reply_with_report(&self, response: &Response, report: TransactionReport) {
        let mut state = self.state.lock();
        add(&state.settings.counters.replies, 1);
        let start = state.output.len();
        response.encode(&mut state.output);
        if state.has_sized_text {
            report.add_to(&mut state.output[start..]);
        }
    }

    /// Counts a refused request, and answers it.
    pub(crate) fn refuse(&self, reason: RefusalReason, failure: Failure) {
        self.state.lock().settings.counters.refuse(reason);
        self.reply(&Response::Failure(failure));
    }

    pub(crate) fn flush(&self) -> Result<(), Closed> {
        self.state.lock().flush()
    }

    /// Sends what a killed session has left for a slow reader. Call this after the end of the
    /// session, whose locks must not wait for that reader.
    pub(crate) fn send_postponed(&self) {
        if let Ok(socket) = self.state.lock().line.socket() {
            // The connection ends in any case.
            let _ = socket.send_postponed(KILLED_READER_TIMEOUT);
        }
    }

    /// The socket of a channel that has received nothing but its first request.
    pub(crate) fn into_socket(self) -> Option<Socket> {
        match self.state.into_inner().line {
            Line::Socket(socket) => Some(socket),
            Line::Http(_) => None,
        }
    }
}

impl State {
    /// Refuses a request by its header, before anything is buffered for it.
    fn check_size(&mut self) -> Result<(), Closed> {
        let (reason, code, message) = match self.input.header() {
            _ if self.is_broken => return Err(Closed),
            Some(header) if header.words == 0 => (
                RefusalReason::Malformed,
                Code::DQLITE_PARSE,
                "empty message",
            ),
            Some(header) if header.body_bytes() > self.settings.max_bytes_of(header.kind) => {
                (RefusalReason::FrameSize, Code::ERROR, "request too large")
            }
            _ => return Ok(()),
        };
        self.settings.counters.refuse(reason);
        Err(self.close(code, message.to_owned()))
    }

    /// Returns the memory of the last request to its budgets.
    fn release_memory(&mut self) {
        self.share = None;
        if self.read_ahead.is_some() && self.input.shrink(LARGE_BYTES) {
            self.read_ahead = None;
        }
    }

    /// Call this before a wait for the client, which may stay idle for days.
    fn shrink_buffers(&mut self) {
        self.input.shrink(KEPT_BYTES);
        if self.output.is_empty() && self.output.capacity() > KEPT_BYTES {
            self.output = Vec::new();
        }
    }

    fn check_killed(&mut self) -> Result<(), Closed> {
        let reason = self.orders.kill.get().copied();
        reason.map_or(Ok(()), |reason| Err(self.close_for(reason)))
    }

    fn read(&mut self, most: usize, wait: Wait) -> io::Result<usize> {
        let room = self.input.room();
        let most = most.min(room.len());
        let read = self.line.read(&mut room[..most], wait)?;
        self.input.filled(read);
        add(&self.settings.counters.bytes_in, read);
        Ok(read)
    }

    fn flush(&mut self) -> Result<(), Closed> {
        let mut output = std::mem::take(&mut self.output);
        let written = self.write(&output);
        if output.capacity() <= LARGE_BYTES {
            output.clear();
            self.output = output;
        }
        written
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Closed> {
        if !self.is_broken && !bytes.is_empty() {
            self.replied_bytes = self.replied_bytes.saturating_add(bytes.len());
            let has_session =
                matches!(self.client, ClientState::Database) || self.client.has_transaction();
            let written = if has_session && self.replied_bytes >= LARGE_REPLY_BYTES {
                self.write_large_reply(bytes)
            } else {
                self.line.socket().and_then(|it| it.write_all(bytes))
            };
            if would_block(&written) {
                self.settings.counters.refuse(RefusalReason::SlowReader);
            }
            self.is_broken = written.is_err();
            add(&self.settings.counters.bytes_out, bytes.len());
        }
        if self.is_broken { Err(Closed) } else { Ok(()) }
    }

    /// Waits beyond `progress_timeout` for a client that lives, and is in nobody's way.
    fn write_large_reply(&mut self, bytes: &[u8]) -> io::Result<()> {
        // The client may pause for hours. Later requests find its memory by their measurement.
        self.share = None;
        self.set_probing(Probing::Usual);
        let limit = self.statement_timeout();
        let socket = self.line.socket()?;
        if self.reader.is_none() {
            self.reader = SlowReader::begin(socket.handle());
        }

        let progress = self.settings.progress;
        let mut patience = |stalled: Duration| {
            if self.reader.as_mut().is_some_and(|it| it.observe().is_dead) {
                return Patience::Fail;
            }
            // After a cut message, the client could not read that it was killed, and would retry.
            if self.orders.is_killed() {
                return Patience::Postpone;
            }

            let is_in_the_way = blocks_writers(self.lock.as_ref())
                || limit.is_some_and(|it| self.request_begun.elapsed() >= it)
                || self.orders.cancel.load(Ordering::Relaxed);
            if is_in_the_way && progress.is_some_and(|it| stalled >= it) {
                Patience::Fail
            } else {
                Patience::Wait
            }
        };
        let interval = progress.map_or(CHECK_INTERVAL, |it| it.min(CHECK_INTERVAL));
        socket.write_patiently(bytes, interval, &mut patience)
    }

    /// Ends the connection because the node stops. Clients without a database only ask for the
    /// leader, and are not told.
    fn stop(&mut self, client: ClientState) -> Closed {
        if client == ClientState::Database || client.has_transaction() {
            let reason = format!("{}; connect again to find the new leader", outcome::STOPPED);
            return self.close_for(&reason);
        }
        self.flush().err().unwrap_or(Closed)
    }

    /// A request that arrives from now on is not executed. This code makes clients repeat it on a
    /// new connection.
    fn close_for(&mut self, reason: &str) -> Closed {
        self.close(Code::NOT_LEADER, format!("{}{reason}", outcome::CLOSED))
    }

    fn close(&mut self, code: Code, message: String) -> Closed {
        Response::Failure(Failure { code, message }).encode(&mut self.output);
        self.flush().err().unwrap_or(Closed)
    }
}

fn blocks_writers(lock: Option<&LockProbe>) -> bool {
    lock.is_some_and(LockProbe::is_in_the_way)
}

fn would_block<T>(result: &io::Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|reason| reason.kind() == io::ErrorKind::WouldBlock)
}
