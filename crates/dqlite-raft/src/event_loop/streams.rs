//! The sockets between this node and the others. Each carries messages in one direction.

use std::collections::BTreeMap;
use std::io::{self, BufReader, ErrorKind};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::message::Decoder;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use crate::driver::{Driver, NewStream, SendQueue};
use crate::error::Error;
use crate::memory_advice;
use crate::status::Peer;
use crate::stream::Stream;

const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a node that cannot be reached is dialled after the last message for it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BUFFER_BYTES: usize = 256 << 10;

type Socket = Box<dyn Stream>;

#[derive(Default)]
pub(super) struct Streams {
    incoming: Vec<IncomingStream>,
    outgoing: BTreeMap<Peer, Link>,
}

struct IncomingStream {
    sender: Peer,
    socket: BufReader<Socket>,
    decoder: Decoder,
}

/// The way to another node.
struct Link {
    state: LinkState,
    queue: SendQueue,
    last_message: Instant,
}

enum LinkState {
    /// A message lets the host connect, from this time on.
    Closed(Instant),
    Connecting,
    Open(Socket),
}

impl Streams {
    /// Returns true if a socket has not taken all messages yet.
    pub(super) fn is_sending(&self) -> bool {
        self.outgoing.values().any(Link::is_sending)
    }

    /// When the next attempt to connect is due.
    pub(super) fn wake_time(&self) -> Option<Instant> {
        self.outgoing.values().filter_map(Link::connect_time).min()
    }

    /// Waits for an event until the deadline, if there is one. Gives the driver what has arrived.
    pub(super) fn poll(&mut self, driver: &Driver, deadline: Option<Instant>) {
        let has_unread = self.incoming.iter().any(IncomingStream::has_unread);
        let deadline = if has_unread { None } else { deadline };

        // The results are in the order in which `wait` has listed the descriptors.
        let mut readable = self.wait(driver, deadline).into_iter();
        let mut is_readable = || readable.next().expect("each socket was polled");

        if is_readable() {
            // The read only resets the counter.
            let _ = driver.shared.waker.event().read();
        }

        for (peer, link) in &mut self.outgoing {
            if let LinkState::Open(socket) = &mut link.state
                && is_readable()
                && has_ended(socket)
            {
                link.close(driver, peer, Duration::ZERO);
            }
        }

        self.incoming.retain_mut(|stream| {
            let has_input = is_readable() || stream.has_unread();
            !has_input || stream.receive(driver)
        });

        // New streams come last, because they were not polled.
        for stream in driver.shared.take_streams() {
            self.add(driver, stream);
        }
    }

    /// Takes the driver's new messages, and writes as much as the sockets take.
    pub(super) fn send(&mut self, driver: &Driver) {
        let now = Instant::now();
        for (recipient, message) in driver.take_messages() {
            let link = self.outgoing.entry(recipient).or_insert_with(|| Link {
                state: LinkState::Closed(now),
                queue: SendQueue::default(),
                last_message: now,
            });
            link.queue.push(message);
            link.last_message = now;
        }

        self.outgoing
            .retain(|peer, link| link.send(driver, peer, now));
    }

    pub(super) fn close(self, driver: &Driver) {
        for mut link in self.outgoing.into_values() {
            link.queue.clear(driver);
        }
    }

    /// Says which descriptors are readable: the waker, the outgoing and the incoming sockets.
    fn wait(&self, driver: &Driver, deadline: Option<Instant>) -> Vec<bool> {
        let (waker, read) = (&driver.shared.waker, PollFlags::POLLIN);
        let mut polled = Vec::with_capacity(1 + self.outgoing.len() + self.incoming.len());
        polled.push(PollFd::new(waker.event().as_fd(), read));
        for link in self.outgoing.values() {
            let Some(socket) = link.socket() else {
                continue;
            };
            let events = if link.is_sending() {
                read | PollFlags::POLLOUT
            } else {
                read
            };
            polled.push(PollFd::new(socket.as_fd(), events));
        }
        for stream in &self.incoming {
            polled.push(PollFd::new(stream.socket.get_ref().as_fd(), read));
        }

        let result = waker.sleep(deadline.is_some(), |may_block| {
            let timeout = match deadline {
                Some(deadline) if may_block => deadline.saturating_duration_since(Instant::now()),
                _ => Duration::ZERO,
            };
            ppoll(&mut polled, Some(timeout.into()), None)
        });
        if let Err(reason) = result
            && reason != Errno::EINTR
        {
            driver.fail(Error::Other(format!("wait for messages: {reason}")));
            // The loop runs until the host stops it, and must not spin.
            std::thread::sleep(CONNECT_RETRY_DELAY);
        }

        // Each event but "writable" counts, so that an error or a hang-up is noticed, too.
        let is_readable = |descriptor: &PollFd<'_>| match descriptor.revents() {
            Some(events) => !events.difference(PollFlags::POLLOUT).is_empty(),
            None => true,
        };
        polled.iter().map(is_readable).collect()
    }

    fn add(&mut self, driver: &Driver, stream: NewStream) {
        match stream {
            NewStream::From(sender, socket) => self.incoming.push(IncomingStream {
                sender,
                socket: BufReader::with_capacity(READ_BUFFER_BYTES, socket),
                decoder: Decoder::new(memory_advice::zeros),
            }),
            NewStream::To(peer, socket) => {
                let link = self
                    .outgoing
                    .get_mut(&peer)
                    .expect("a link stays while it connects");
                match socket {
                    Ok(socket) => link.state = LinkState::Open(socket),
                    Err(_) => link.close(driver, &peer, CONNECT_RETRY_DELAY),
                }
            }
        }
    }
}

impl IncomingStream {
    fn has_unread(&self) -> bool {
        self.socket.get_ref().has_unread()
    }

    /// Reads the socket once, and delivers all complete messages. Returns false at its end.
    fn receive(&mut self, driver: &Driver) -> bool {
        loop {
            match self.decoder.read(&mut self.socket) {
                Ok(Some(frame)) => driver.receive(&self.sender, frame),
                Ok(None) => {}
                Err(reason) if reason.kind() == ErrorKind::InvalidData => {
                    driver.refuse_message(&self.sender, &reason);
                    return false;
                }
                Err(reason) => return is_transient(&reason),
            }

            // A second read could keep the loop here for as long as the sender writes.
            if self.socket.buffer().is_empty() {
                return true;
            }
        }
    }
}

impl Link {
    const fn socket(&self) -> Option<&Socket> {
        match &self.state {
            LinkState::Open(socket) => Some(socket),
            _ => None,
        }
    }

    fn is_sending(&self) -> bool {
        self.socket()
            .is_some_and(|socket| !self.queue.is_empty() || socket.has_unsent())
    }

    fn connect_time(&self) -> Option<Instant> {
        match self.state {
            LinkState::Closed(time) if !self.queue.is_empty() => Some(time),
            _ => None,
        }
    }

    /// Writes or connects. Returns false if the link is not needed any more.
    fn send(&mut self, driver: &Driver, peer: &Peer, now: Instant) -> bool {
        // Rule 15.
        if self.queue.has_outdated_data(driver) {
            match self.state {
                LinkState::Open(_) => self.close(driver, peer, Duration::ZERO),
                _ => self.queue.restart(driver),
            }
        }

        if let LinkState::Open(socket) = &mut self.state {
            let written = self.queue.write(driver, socket);
            match written.and_then(|()| socket.flush()) {
                Ok(()) if self.queue.is_empty() && socket.is_too_old() => {
                    self.close(driver, peer, Duration::ZERO);
                }
                Ok(()) => {}
                Err(reason) if is_transient(&reason) => {}
                Err(_) => self.close(driver, peer, CONNECT_RETRY_DELAY),
            }
        }

        // Raft has stopped writing to this node, which may have left the cluster.
        if matches!(self.state, LinkState::Closed(_)) && now - self.last_message > CONNECT_TIMEOUT {
            self.queue.clear(driver);
            return false;
        }

        if self.connect_time().is_some_and(|time| time <= now) {
            self.state = LinkState::Connecting;
            let (shared, recipient) = (Arc::clone(&driver.shared), peer.clone());
            let done = move |socket| shared.add_stream(NewStream::To(recipient, socket));
            driver.host.connect(peer, Box::new(done));
        }
        true
    }

    fn close(&mut self, driver: &Driver, peer: &Peer, retry_delay: Duration) {
        self.state = LinkState::Closed(Instant::now() + retry_delay);
        self.queue.restart(driver);
        driver.stream_ended(peer.id);
    }
}

/// An outgoing stream gets no messages. It is readable at its end, or for the own needs of TLS.
fn has_ended(socket: &mut Socket) -> bool {
    !socket
        .read(&mut [0])
        .is_err_and(|reason| is_transient(&reason))
}

fn is_transient(reason: &io::Error) -> bool {
    matches!(
        reason.kind(),
        ErrorKind::WouldBlock | ErrorKind::Interrupted
    )
}
