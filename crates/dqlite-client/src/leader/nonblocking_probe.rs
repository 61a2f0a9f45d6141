//! One attempt to connect to an address, in steps that never block.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Instant;

use dqlite_proto::Event;
use rustix::event::{PollFd, PollFlags};
use socket2::{SockRef, Socket};

use crate::address::{Address, Endpoint};
use crate::config::Config;
use crate::discovery::search::{ProbeAnswer, ProbeId};
use crate::error::{AttemptKind, Error, ErrorKind, Result};
use crate::leader::handshake::{self, Handshake, HandshakeGoal, HandshakeResult};
use crate::platform::{AsFd as _, BorrowedFd, Wakeup};
use crate::transport::exchange::Exchange;
use crate::transport::nonblocking::poll::{Interrupt, Ready, interest, poll, readiness};
use crate::transport::nonblocking::{Filled, Link};
use crate::transport::security;
use crate::transport::socket::{self, Targets};

/// The result of an attempt.
pub(super) type ProbeEnd = super::search_run::ProbeEnd<Link>;

/// An attempt in progress.
pub(crate) struct ProbeAttempt {
    config: Config,
    address: Address,
    goal: HandshakeGoal,
    state: AttemptState,
    pub(crate) until: Instant,
}

enum AttemptState {
    /// A thread runs the system's resolver, and wakes the search when it is done.
    Resolving(Receiver<io::Result<Targets>>, Arc<Wakeup>),
    Connecting(Socket, Targets, Instant),
    Handshaking(Box<Link>, Handshake, bool),
    Finished,
}

type ProbeResult<T> = Result<T, ProbeEnd>;

impl ProbeAttempt {
    /// Starts an attempt.
    pub(crate) fn start(
        config: &Config,
        address: Address,
        goal: HandshakeGoal,
        until: Instant,
    ) -> ProbeResult<Self> {
        let mut attempt = Self {
            config: config.clone(),
            address,
            goal,
            state: AttemptState::Finished,
            until,
        };
        match socket::targets(&attempt.address).map_err(io_failure)? {
            Some(targets) => attempt.connect(targets, None)?,
            None => attempt.resolve()?,
        }
        Ok(attempt)
    }

    /// The address of the server.
    pub(crate) const fn address(&self) -> &Address {
        &self.address
    }

    /// The descriptor and events to wait for.
    pub(crate) fn interest(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        match &self.state {
            AttemptState::Resolving(_, wake) => Some((wake.as_fd(), interest(true, false))),
            AttemptState::Connecting(socket, ..) => Some((socket.as_fd(), interest(false, true))),
            AttemptState::Handshaking(link, _, flushed) => {
                Some((link.as_fd(), interest(true, !flushed)))
            }
            AttemptState::Finished => None,
        }
    }

    /// The time for the next step if no event arrives.
    pub(crate) fn wake_at(&self) -> Instant {
        match &self.state {
            AttemptState::Connecting(_, _, until) => self.until.min(*until),
            _ => self.until,
        }
    }

    /// Performs the next step. `Err` is the result of the attempt.
    pub(crate) fn advance(&mut self, ready: Ready, now: Instant) -> ProbeResult<()> {
        if now >= self.until {
            return Err(self.timed_out());
        }
        match std::mem::replace(&mut self.state, AttemptState::Finished) {
            AttemptState::Resolving(results, wake) => match results.try_recv() {
                Ok(targets) => {
                    let targets = targets.map_err(|error| self.unresolved(Some(&error)))?;
                    self.connect(targets, None)?;
                }
                Err(TryRecvError::Empty) => self.state = AttemptState::Resolving(results, wake),
                Err(TryRecvError::Disconnected) => return Err(self.unresolved(None)),
            },
            AttemptState::Connecting(socket, targets, until) => {
                if ready.writable {
                    match socket::finish(&SockRef::from(&socket)) {
                        Ok(()) => self.start_handshake(socket)?,
                        Err(error) => self.connect(targets, Some(error))?,
                    }
                } else if now >= until {
                    self.connect(targets, Some(io::ErrorKind::TimedOut.into()))?;
                } else {
                    self.state = AttemptState::Connecting(socket, targets, until);
                }
            }
            AttemptState::Handshaking(link, handshake, _) => {
                self.continue_handshake(link, handshake, ready.readable)?;
            }
            AttemptState::Finished => {}
        }
        Ok(())
    }

    /// The result when the timeout has passed.
    pub(crate) fn timed_out(&self) -> ProbeEnd {
        let text = match self.state {
            AttemptState::Resolving(..) => "the name was not resolved in time",
            AttemptState::Connecting(..) => "cannot be reached in time",
            AttemptState::Handshaking(ref link, ..) if !link.is_open() => {
                "tls: no handshake in time"
            }
            _ => "connected, no answer in time",
        };
        ProbeEnd::Answered(ProbeAnswer::Failed(AttemptKind::Timeout, text.to_owned()))
    }

    fn unresolved(&self, error: Option<&io::Error>) -> ProbeEnd {
        let host = self.address.host().unwrap_or_default();
        let (kind, text) = socket::unresolved(host, error);
        ProbeEnd::Answered(ProbeAnswer::Failed(kind, text))
    }

    fn resolve(&mut self) -> ProbeResult<()> {
        let Endpoint::Tcp { host, port } = self.address.endpoint() else {
            return Ok(());
        };
        let (sender, results) = channel();
        let (host, port) = (host.clone(), *port);
        let resolver = move || {
            // The receiver is gone after a timeout.
            let _ = sender.send(socket::resolve(&host, port));
        };
        let wake = Wakeup::after("dqlite-resolve", resolver).map_err(io_failure)?;
        self.state = AttemptState::Resolving(results, wake);
        Ok(())
    }

    /// Tries the next address. The last error is reported if there is none.
    fn connect(&mut self, mut targets: Targets, mut error: Option<io::Error>) -> ProbeResult<()> {
        while let Some(target) = targets.pop_front() {
            match socket::begin(&target) {
                Ok(socket) => {
                    let until = Instant::now() + socket::CONNECT_TIMEOUT;
                    self.state = AttemptState::Connecting(socket, targets, until);
                    return Ok(());
                }
                Err(failed) => error = Some(failed),
            }
        }
        Err(error.map_or_else(|| self.unresolved(None), io_failure))
    }

    fn start_handshake(&mut self, socket: Socket) -> ProbeResult<()> {
        let mut session = self.config.session(&self.address);
        let handshake = Handshake::start(&mut session, self.address.clone(), self.goal.clone());
        let channel = self.config.security.channel(&self.address);
        let channel =
            channel.map_err(|(kind, text)| ProbeEnd::Answered(ProbeAnswer::Failed(kind, text)))?;
        let link = Box::new(Link::new(socket, channel, session, self.address.clone()));
        self.continue_handshake(link, handshake.map_err(ProbeEnd::Fatal)?, false)
    }

    fn continue_handshake(
        &mut self,
        mut link: Box<Link>,
        mut handshake: Handshake,
        readable: bool,
    ) -> ProbeResult<()> {
        let filled = if readable {
            link.fill()
        } else {
            Ok(Filled::WouldBlock)
        };
        if !matches!(filled, Ok(Filled::Bytes(_) | Filled::WouldBlock)) {
            if let Some((kind, text)) = security::answered_in_tls(link.session_mut().input()) {
                return Err(ProbeEnd::Answered(ProbeAnswer::Failed(kind, text)));
            }
            return Err(connection_failed(
                filled.err().unwrap_or_else(|| link.closed()),
            ));
        }
        while let Some(event) = link.event().map_err(connection_failed)? {
            if let Some(handshake_result) = handshake_result(&mut link, &mut handshake, event)? {
                return Err(self.end(link, handshake_result));
            }
        }
        if handshake.is_confirmed() && !self.goal.any {
            self.config.leader_cache.found(&self.address);
        }
        let flushed = link.flush().map_err(connection_failed)?;
        self.state = AttemptState::Handshaking(link, handshake, flushed);
        Ok(())
    }

    fn end(&self, mut link: Box<Link>, handshake_result: HandshakeResult) -> ProbeEnd {
        match handshake_result {
            HandshakeResult::Ready(members) => {
                self.config
                    .connected(&self.address, link.session(), members);
                if self.goal.database.is_some() {
                    link.report_silence_to(Arc::new(self.config.clone()));
                }
                ProbeEnd::Ready(link)
            }
            HandshakeResult::NotLeader(answer) => ProbeEnd::Answered(answer),
            HandshakeResult::Rejected(error) => ProbeEnd::Fatal(error),
        }
    }
}

fn handshake_result(
    link: &mut Link,
    handshake: &mut Handshake,
    event: Event,
) -> ProbeResult<Option<HandshakeResult>> {
    handshake
        .event(link.session_mut(), event)
        .map_err(connection_failed)
}

fn io_failure(error: impl Into<io::Error>) -> ProbeEnd {
    let (kind, text) = socket::io_failure(&error.into());
    ProbeEnd::Answered(ProbeAnswer::Failed(kind, text))
}

/// The connection ended before the reply was complete.
fn connection_failed(error: Error) -> ProbeEnd {
    ProbeEnd::Answered(match error.kind() {
        ErrorKind::Protocol => handshake::not_dqlite(),
        ErrorKind::Lost => handshake::closed(&error),
        _ => return ProbeEnd::Fatal(error),
    })
}

/// Waits, and returns the readiness of each attempt in order.
pub(super) fn wait_for(
    attempts: &[(ProbeId, ProbeAttempt)],
    until: Option<Instant>,
    interrupt: Interrupt<'_>,
) -> Result<Vec<Ready>> {
    let interests = attempts.iter().map(|(_, attempt)| attempt.interest());
    let fds = interests
        .flatten()
        .map(|(fd, flags)| PollFd::from_borrowed_fd(fd, flags));
    let mut fds: Vec<PollFd<'_>> = fds.collect();
    poll(&mut fds, until, interrupt)?;
    Ok(fds.iter().map(readiness).collect())
}
