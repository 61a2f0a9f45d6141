//! A non-blocking socket with its session.

use std::cell::RefCell;
use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::{Event, ProtocolError, Session};
use socket2::{SockRef, Socket};

use crate::address::Address;
use crate::error::{Error, ErrorKind, Loss, Result};
use crate::function::Functions;
use crate::platform::{self, AsFd, AsRawFd, BorrowedFd, RawFd};
use crate::transport::exchange::{self, Drain, Exchange, StopReason};
use crate::transport::nonblocking::busy_poll::{self, BusyPoll};
use crate::transport::nonblocking::poll::{Interrupt, is_readable_within, wait};
use crate::transport::security::Channel;
use crate::transport::silence::{SilenceObserver, SilenceReporter};
use crate::transport::socket;

/// The maximum number of bytes per read.
const MAX_READ_BYTES: usize = 64 << 10;
/// An exchange whose socket always has data checks its deadline after this many reads.
const READS_PER_DEADLINE_CHECK: u32 = 8;

thread_local! {
    /// The read buffer of the thread. A session then stores only the bytes that have arrived.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; MAX_READ_BYTES].into());
}

/// A connection with a non-blocking descriptor. See the page of the module `fd` for its use.
#[derive(Debug)]
pub struct Link {
    socket: Arc<Socket>,
    is_tcp: bool,
    channel: Channel,
    session: Session,
    address: Address,
    /// True if a part of a reply has arrived and more is expected.
    mid_reply: bool,
    silence: SilenceReporter,
    busy_poll: BusyPoll,
    functions: Option<Arc<Functions>>,
}

/// Ends the connection of a [`Link`] that another thread uses.
#[derive(Debug)]
pub struct Closer(Arc<Socket>);

impl Closer {
    /// The user of the link then reads the end of the stream.
    pub fn close(&self) {
        // Fails if the server closed the connection first.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// The number of bytes.
    Bytes(usize),
    /// No bytes are available yet.
    WouldBlock,
    /// The server has closed the connection.
    Eof,
}

impl Link {
    pub(crate) fn new(
        socket: Socket,
        channel: Channel,
        session: Session,
        address: Address,
    ) -> Self {
        let is_tcp = socket.local_addr().is_ok_and(|own| !own.is_unix());
        Self {
            socket: Arc::new(socket),
            is_tcp,
            channel,
            session,
            address,
            mid_reply: false,
            silence: SilenceReporter::default(),
            busy_poll: BusyPoll::default(),
            functions: None,
        }
    }

    /// The protocol session.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// The protocol session, for queueing requests. Call [`flush`](Self::flush) afterwards.
    pub const fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    pub(crate) fn use_functions(&mut self, functions: Arc<Functions>) {
        let definitions = Arc::clone(&functions.definitions);
        self.session.use_functions(definitions);
        self.functions = Some(functions);
    }

    /// The address of the server.
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Sends the output of the session. Returns false if some of it is left.
    ///
    /// After an error the connection is lost, but replies that arrived before can still be read.
    ///
    /// If a request was abandoned after a part of it was sent, the connection is closed instead.
    /// The server then drops the incomplete request.
    pub fn flush(&mut self) -> Result<bool> {
        if self.session.is_cut() {
            self.closer().close();
            return Ok(true);
        }

        // With a single unsent request no reply can be in progress.
        if self.session.pending() <= 1 {
            self.mid_reply = false;
        }

        let (channel, session) = (&mut self.channel, &mut self.session);
        while channel.is_open() && !session.output().is_empty() {
            match channel.send(&self.socket, session.output()) {
                Ok(bytes) => session.sent(bytes),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::lost(self.address.as_str(), Loss::Io(error))),
            }
        }
        channel
            .flush(&self.socket)
            .map_err(|error| self.lost(error))
    }

    /// Reads once. Then call [`event`](Self::event) until it returns `None`.
    ///
    /// After an error the connection is lost.
    pub fn fill(&mut self) -> Result<Filled> {
        if self.mid_reply && self.is_tcp && self.session.pending() > 0 {
            platform::set_quick_ack(&self.socket);
        }

        let (socket, session) = (&*self.socket, &mut self.session);
        let channel = &mut self.channel;
        let read =
            SCRATCH.with_borrow_mut(|scratch| channel.fill(socket, scratch, session.input()));
        match read {
            Ok(0) => match self.silence.loss() {
                Some(loss) => Err(Error::lost(self.address.as_str(), loss)),
                None => Ok(Filled::Eof),
            },
            Ok(bytes) => {
                self.silence.stop();
                self.mid_reply = true;
                Ok(Filled::Bytes(bytes))
            }
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(Filled::WouldBlock),
                _ => Err(self.lost(error)),
            },
        }
    }

    fn lost(&self, error: io::Error) -> Error {
        let loss = self.silence.loss().unwrap_or(Loss::Io(error));
        Error::lost(self.address.as_str(), loss)
    }

    /// Reports silence of the server to this observer from now on.
    pub(crate) fn report_silence_to(&mut self, observer: Arc<dyn SilenceObserver>) {
        self.silence = SilenceReporter::new(observer);
    }

    /// Call this if the server has not answered for [`SILENCE_TIMEOUT`], or at the deadline of the
    /// call. Other servers are then asked which node leads. If another one does, the connection
    /// ends: its descriptor becomes readable, and [`fill`](Self::fill) returns an error.
    ///
    /// [`SILENCE_TIMEOUT`]: crate::transport::silence::SILENCE_TIMEOUT
    pub fn report_silence(&self, deadline: Instant) {
        if self.session.expects_reply_soon() {
            let socket = || Some(Arc::clone(&self.socket));
            self.silence.report(&self.address, socket, deadline);
        }
    }

    /// Returns the next event from the bytes read so far. After an error the connection cannot be
    /// used.
    pub fn event(&mut self) -> Result<Option<Event>> {
        self.session.event().map_err(|error| {
            if error == ProtocolError::EmptyPart {
                // The server sends an endless reply. If the connection stays open and unread, the
                // server stops sending. If it were closed, the server would keep the read
                // transaction and a thread until its restart.
                std::mem::forget(Arc::clone(&self.socket));
            }
            Error::lost(self.address.as_str(), Loss::Protocol(error))
        })
    }

    /// Returns true if requests can be sent: the server is verified, or the connection has no TLS.
    pub(crate) fn is_open(&self) -> bool {
        self.channel.is_open()
    }

    /// Polls briefly for a node on this machine, before a thread sleeps until its reply. Returns
    /// true if there is something to read. After failures it polls less and less often.
    pub fn answers_at_once(&mut self) -> bool {
        let poll = || is_readable_within(self.socket.as_fd(), busy_poll::WINDOW);
        !self.is_tcp && self.busy_poll.attempt(poll)
    }

    /// Returns a handle with which another thread can end the connection.
    pub fn closer(&self) -> Closer {
        Closer(Arc::clone(&self.socket))
    }

    /// The error for a connection that the server has closed.
    pub fn closed(&self) -> Error {
        Error::lost(self.address.as_str(), Loss::Closed)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.channel.close(&self.socket);
    }
}

impl AsRawFd for Link {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Returns true if the connection is open and no bytes are pending. Sends nothing.
pub(crate) fn is_idle(link: &Link) -> bool {
    let idle = link.session.is_idle() && !link.session.is_lost();
    idle && socket::is_idle(&SockRef::from(&*link.socket))
}

/// Prepares the connection for the next request: reads the rest of abandoned replies and detects a
/// closed connection. Sends no request of the caller.
pub(crate) fn ready(link: &mut Link, deadline: Instant, interrupt: Interrupt<'_>) -> Result<()> {
    abandon(link);
    if link.session.is_lost() {
        return Err(Error::ended(link.address.as_str(), None));
    }
    if !link.session.is_idle() {
        drive(link, &mut Drain, Instant::now(), deadline, interrupt)
            .map_err(|stop| stop.plain(&mut link.session, link.address.as_str()))?;
    } else if !socket::is_idle(&SockRef::from(&*link.socket)) {
        let _ = link.fill();
        let reason = exchange::closing_reason(link.session.input());
        link.session.lose();
        return Err(Error::ended(link.address.as_str(), reason));
    }
    if link.session.is_lost() {
        return Err(Error::ended(link.address.as_str(), None));
    }
    Ok(())
}

/// Runs an exchange until its result or the deadline.
pub(crate) fn run<X: Exchange>(
    link: &mut Link,
    exchange: &mut X,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<X::Output> {
    let started = Instant::now();
    let result = match drive(link, exchange, started, deadline, interrupt) {
        Err(StopReason::Late(after))
            if exchange.stop() && exchange::interrupt(&mut link.session) =>
        {
            let until = Instant::now() + exchange::interrupt_timeout(exchange.call(), after);
            StopReason::ended(after, drive(link, exchange, started, until, interrupt))
        }
        result => result,
    };
    let result =
        result.map_err(|stop| stop.settle(exchange, &mut link.session, link.address.as_str()));
    if link.session.is_cut() {
        abandon(link);
    }
    result
}

/// Abandons the outstanding requests without waiting. A server that supports it is asked to end
/// them.
pub(crate) fn abandon(link: &mut Link) {
    if exchange::abandon_all(&mut link.session) || link.session.is_cut() {
        // The next call sends the rest.
        let _ = link.flush();
    }
}

fn drive<X: Exchange>(
    link: &mut Link,
    exchange: &mut X,
    started: Instant,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<X::Output, StopReason> {
    let mut reads = 0_u32;
    loop {
        while let Some(event) = link.event().map_err(StopReason::Broken)? {
            let output = exchange
                .event(link.session_mut(), event)
                .map_err(StopReason::of)?;
            if let Some(output) = output {
                return Ok(output);
            }
        }
        if let Some(output) = exchange.rest(link.session()) {
            return Ok(output);
        }

        // During a series of calls or a large result there can always be something to read, so no
        // wait times out.
        let functions = link.functions.as_ref();
        let has_served = functions.is_some_and(|it| it.serve(&mut link.session));
        reads = reads.wrapping_add(1);
        let is_check_due = has_served || reads.is_multiple_of(READS_PER_DEADLINE_CHECK);
        if is_check_due && Instant::now() >= deadline {
            let after = deadline.saturating_duration_since(started);
            return Err(StopReason::Late(after));
        }

        read(link, started, deadline, interrupt)?;
    }
}

/// Reads once, for replies that the caller takes from the session itself.
pub(crate) fn more(link: &mut Link, deadline: Instant, interrupt: Interrupt<'_>) -> Result<()> {
    read(link, Instant::now(), deadline, interrupt)
        .map_err(|stop| stop.plain(&mut link.session, link.address.as_str()))
}

/// Sends pending output, waits, and reads.
fn read(
    link: &mut Link,
    started: Instant,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<(), StopReason> {
    // A server may reject a request and close at once. Its reply must be read even if sending
    // failed.
    let flushed = link.flush();
    if let Ok(done) = flushed
        && !(done && link.answers_at_once())
    {
        let ready = match wait(link, true, !done, deadline, interrupt) {
            Err(error) if error.kind() == ErrorKind::Usage => return Err(StopReason::Interrupted),
            ready => ready.map_err(StopReason::Broken)?,
        };
        if ready.is_late() {
            return Err(StopReason::Late(
                deadline.saturating_duration_since(started),
            ));
        }
        if !ready.readable {
            return Ok(());
        }
    }

    match (link.fill().map_err(StopReason::Broken)?, flushed) {
        (Filled::Eof, _) => return Err(StopReason::Broken(link.closed())),
        (Filled::WouldBlock, Err(error)) => return Err(StopReason::Broken(error)),
        _ => {}
    }
    Ok(())
}
