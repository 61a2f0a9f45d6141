//! One attempt to connect to an address, in steps that never block.

use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Instant;

use rustix::event::PollFd;
use socket2::{SockRef, Socket};

use super::handshake::{Handshake, HandshakeGoal};
use super::probe_error::{NO_ANSWER, ProbeError, ProbeResult, UNREACHED};
use crate::address::Address;
use crate::config::Config;
use crate::discovery::search::Probe;
use crate::error::{AttemptKind, Result};
use crate::platform::{AsFd as _, Wakeup};
use crate::transport::exchange::Exchange as _;
use crate::transport::nonblocking::poll::{Ready, interest};
use crate::transport::nonblocking::{Filled, Link};
use crate::transport::socket::{self, Targets};

/// An attempt in progress.
pub(super) struct ProbeAttempt {
    config: Config,
    address: Address,
    goal: HandshakeGoal,
    until: Instant,
    state: State,
}

enum State {
    /// A thread runs the system's resolver, and wakes the search when it is done.
    Resolving(Receiver<io::Result<Targets>>, Arc<Wakeup>),
    /// The socket, the targets that are left, and the deadline of this target.
    Connecting(Socket, Targets, Instant),
    Handshaking(Box<Handshaking>),
}

struct Handshaking {
    link: Link,
    handshake: Handshake,
    is_flushed: bool,
}

impl ProbeAttempt {
    pub(super) fn start(config: &Config, probe: &Probe, goal: HandshakeGoal) -> ProbeResult<Self> {
        let state = match socket::targets(&probe.address)? {
            Some(targets) => connect(config, &probe.address, goal.permitted(targets), None)?,
            None => resolve(config, &probe.address)?,
        };
        Ok(Self {
            config: config.clone(),
            address: probe.address.clone(),
            goal,
            until: probe.until,
            state,
        })
    }

    /// The descriptor and events to wait for.
    pub(super) fn interest(&self) -> PollFd<'_> {
        let (fd, flags) = match &self.state {
            State::Resolving(_, wake) => (wake.as_fd(), interest(true, false)),
            State::Connecting(socket, ..) => (socket.as_fd(), interest(false, true)),
            State::Handshaking(open) => (open.link.as_fd(), interest(true, !open.is_flushed)),
        };
        PollFd::from_borrowed_fd(fd, flags)
    }

    /// The time for the next step if no event arrives.
    pub(super) fn wake_at(&self) -> Instant {
        match &self.state {
            State::Connecting(_, _, until) => self.until.min(*until),
            _ => self.until,
        }
    }

    /// Performs the next step. Breaks with the connection when the handshake has reached its goal.
    pub(super) fn advance(
        mut self,
        ready: Ready,
        now: Instant,
    ) -> ProbeResult<ControlFlow<Link, Self>> {
        if now >= self.until {
            return Err(self.timed_out());
        }

        let (config, address) = (&self.config, &self.address);
        let is_readable = ready.readable && matches!(self.state, State::Handshaking(_));
        self.state = match self.state {
            State::Resolving(results, wake) => match results.try_recv() {
                Ok(Ok(targets)) => connect(config, address, self.goal.permitted(targets), None)?,
                Ok(Err(error)) => return Err(ProbeError::unresolved(address, Some(&error))),
                Err(TryRecvError::Empty) => State::Resolving(results, wake),
                Err(_) => return Err(ProbeError::unresolved(address, None)),
            },
            State::Connecting(socket, targets, _) if ready.writable => {
                match socket::finish(&SockRef::from(&socket)) {
                    Ok(()) => start_handshake(config, address, socket, self.goal.clone())?,
                    Err(error) => connect(config, address, targets, Some(error))?,
                }
            }
            State::Connecting(_, targets, until) if now >= until => connect(
                config,
                address,
                targets,
                Some(io::ErrorKind::TimedOut.into()),
            )?,
            unchanged => unchanged,
        };

        let State::Handshaking(mut open) = self.state else {
            return Ok(Continue(self));
        };
        let ended = open.exchange(is_readable);
        let ended = ended.map_err(|error| ProbeError::of_link(error, open.link.session_mut()))?;
        if ended.transpose()?.is_none() {
            self.state = State::Handshaking(open);
            return Ok(Continue(self));
        }

        if self.goal.database.is_some() {
            open.link.report_silence_to(Arc::new(self.config));
        }
        Ok(Break(open.link))
    }

    fn timed_out(&self) -> ProbeError {
        let text = match &self.state {
            State::Resolving(..) => "the name was not resolved in time",
            State::Connecting(..) => UNREACHED,
            State::Handshaking(open) if !open.link.is_open() => "tls: no handshake in time",
            State::Handshaking(_) => NO_ANSWER,
        };
        ProbeError::failed(AttemptKind::Timeout, text)
    }
}

impl Handshaking {
    /// Reads replies and sends requests. Returns the result of the handshake once there is one.
    fn exchange(&mut self, is_readable: bool) -> Result<Option<ProbeResult<()>>> {
        if is_readable && !matches!(self.link.fill()?, Filled::Bytes(_) | Filled::WouldBlock) {
            return Err(self.link.closed());
        }
        while let Some(event) = self.link.event()? {
            if let Some(result) = self.handshake.event(self.link.session_mut(), event)? {
                return Ok(Some(result));
            }
        }
        self.is_flushed = self.link.flush()?;
        Ok(None)
    }
}

fn resolve(config: &Config, address: &Address) -> io::Result<State> {
    let (sender, results) = channel();
    let (config, address) = (config.clone(), address.clone());
    // The receiver is gone after a timeout.
    let resolver = move || drop(sender.send(config.resolve(&address)));
    let wake = Wakeup::after("dqlite-resolve", resolver)?;
    Ok(State::Resolving(results, wake))
}

/// Tries the next target. Without one, the last error is the result.
fn connect(
    config: &Config,
    address: &Address,
    mut targets: Targets,
    mut error: Option<io::Error>,
) -> ProbeResult<State> {
    while let Some(target) = targets.pop_front() {
        let until = Instant::now() + socket::CONNECT_TIMEOUT;
        match socket::begin(&target, &config.sources()) {
            Ok(socket) => return Ok(State::Connecting(socket, targets, until)),
            Err(failed) => error = Some(failed),
        }
    }
    Err(error.map_or_else(|| ProbeError::unresolved(address, None), Into::into))
}

fn start_handshake(
    config: &Config,
    address: &Address,
    socket: Socket,
    goal: HandshakeGoal,
) -> ProbeResult<State> {
    let channel = config.security.channel(address)?;
    let (handshake, session) = Handshake::start(config, address, goal)?;
    Ok(State::Handshaking(Box::new(Handshaking {
        link: Link::new(socket, channel, session, address.clone()),
        handshake,
        is_flushed: false,
    })))
}
