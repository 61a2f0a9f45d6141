//! A connected socket for one thread, with or without TLS.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_tls::internal::stream::Stream;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, send};

/// How long a read may wait for the first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    No,
    Until(Instant),
    Forever,
}

impl Wait {
    pub(crate) fn within(timeout: Option<Duration>) -> Self {
        timeout.map_or(Self::Forever, |timeout| {
            Self::Until(Instant::now() + timeout)
        })
    }
}

/// A read that would have to wait longer fails with [`io::ErrorKind::WouldBlock`], and so does a
/// write that makes no progress in time.
#[derive(Debug)]
pub(crate) struct Socket {
    raw: RawSocket,
    tls: Option<Box<rustls::Connection>>,
}

#[derive(Debug)]
struct RawSocket {
    socket: Arc<socket2::Socket>,
    /// Bytes that arrived together with the TLS handshake.
    received: io::Cursor<Vec<u8>>,
    wait: Wait,
    /// The timeout that the system has for reads.
    read_timeout: Option<Duration>,
    /// What was written since [`Patience::Postpone`], and is not sent yet.
    postponed: Vec<u8>,
}

/// What a write does while the other side reads nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    Wait,
    Fail,
    /// It succeeds, like all later writes. [`Socket::send_postponed`] sends their bytes.
    Postpone,
}

struct Patient<'a> {
    raw: &'a mut RawSocket,
    interval: Duration,
    patience: &'a mut dyn FnMut(Duration) -> Patience,
}

impl Socket {
    pub(crate) fn plain(socket: impl Into<OwnedFd>) -> io::Result<Self> {
        let socket = socket2::Socket::from(socket.into());
        socket.set_nonblocking(false)?;
        let raw = RawSocket {
            socket: Arc::new(socket),
            received: io::Cursor::default(),
            wait: Wait::Forever,
            read_timeout: None,
            postponed: Vec::new(),
        };
        Ok(Self { raw, tls: None })
    }

    /// Takes a stream over after its handshake.
    pub(crate) fn tls(stream: Stream) -> io::Result<Self> {
        let (socket, received, tls) = stream.into_parts();
        let mut socket = Self::plain(socket.into_std()?)?;
        (socket.raw.received, socket.tls) = (io::Cursor::new(received), Some(Box::new(tls)));
        Ok(socket)
    }

    /// The bytes that were read and are not decrypted yet, and the state of TLS. With them, the
    /// connection can go on at its [`handle`](Self::handle).
    pub(crate) fn into_tls(mut self) -> Option<(Vec<u8>, rustls::Connection)> {
        let tls = self.tls.take()?;
        let received = std::mem::take(&mut self.raw.received);
        let read = usize::try_from(received.position()).expect("a position within a buffer");
        Some((received.into_inner().split_off(read), *tls))
    }

    /// The socket itself, with which another thread can end a read or a write.
    pub(crate) fn handle(&self) -> Arc<socket2::Socket> {
        Arc::clone(&self.raw.socket)
    }

    pub(crate) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// See [`has_ended`].
    pub(crate) fn has_ended(&self, both_ways: bool) -> bool {
        has_ended(&self.raw.socket, both_ways)
    }

    /// Returns 0 at the end of the stream.
    pub(crate) fn read(&mut self, into: &mut [u8], wait: Wait) -> io::Result<usize> {
        self.raw.wait = wait;
        let Some(tls) = &mut self.tls else {
            return self.raw.read(into);
        };
        loop {
            match tls.reader().read(into) {
                Err(reason) if reason.kind() == io::ErrorKind::WouldBlock => {}
                // Each message has its length, so a missing notice of the end hides nothing.
                Err(reason) if reason.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            tls.read_tls(&mut self.raw)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }

    pub(crate) fn read_exact(&mut self, mut into: &mut [u8], wait: Wait) -> io::Result<()> {
        while !into.is_empty() {
            match self.read(into, wait)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => into = &mut into[read..],
            }
        }
        Ok(())
    }

    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_all(self.tls.as_deref_mut(), &mut self.raw, bytes)
    }

    /// Ignores the timeout of the socket. After each `interval` without progress, `patience` gets
    /// the time since the last progress.
    pub(super) fn write_patiently(
        &mut self,
        bytes: &[u8],
        interval: Duration,
        patience: &mut dyn FnMut(Duration) -> Patience,
    ) -> io::Result<()> {
        let mut writer = Patient {
            raw: &mut self.raw,
            interval,
            patience,
        };
        write_all(self.tls.as_deref_mut(), &mut writer, bytes)
    }

    pub(super) const fn has_postponed(&self) -> bool {
        !self.raw.postponed.is_empty()
    }

    /// Fails after `timeout` without progress.
    pub(super) fn send_postponed(&mut self, timeout: Duration) -> io::Result<()> {
        // These bytes are encrypted already.
        let bytes = std::mem::take(&mut self.raw.postponed);
        let mut writer = Patient {
            raw: &mut self.raw,
            interval: timeout,
            patience: &mut |_| Patience::Fail,
        };
        writer.write_all(&bytes)
    }
}

fn write_all(
    tls: Option<&mut rustls::Connection>,
    socket: &mut dyn Write,
    mut bytes: &[u8],
) -> io::Result<()> {
    let Some(tls) = tls else {
        return socket.write_all(bytes);
    };
    while !bytes.is_empty() {
        bytes = &bytes[tls.writer().write(bytes)?..];
        while tls.wants_write() {
            tls.write_tls(socket)?;
        }
    }
    Ok(())
}

/// Returns true if a connection has ended, even if not all its data was read. With `both_ways`, the
/// end of the input alone does not count.
pub(crate) fn has_ended(socket: &socket2::Socket, both_ways: bool) -> bool {
    let input_ended = PollFlags::from_bits_retain(if both_ways { 0 } else { libc::POLLRDHUP });
    let mut asked = [PollFd::new(socket.as_fd(), input_ended)];
    poll(&mut asked, PollTimeout::ZERO) == Ok(1)
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls
            && self.raw.socket.set_nonblocking(true).is_ok()
        {
            tls.send_close_notify();
            // The other side may be gone.
            let _ = tls.write_tls(&mut self.raw);
        }
    }
}

impl RawSocket {
    fn postpone(&mut self, bytes: &[u8]) -> usize {
        self.postponed.extend_from_slice(bytes);
        bytes.len()
    }

    fn receive(&self, into: &mut [u8], flags: MsgFlags) -> io::Result<usize> {
        Ok(recv(self.socket.as_raw_fd(), into, flags)?)
    }

    fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.read_timeout = timeout;
        self.socket.set_read_timeout(timeout)
    }
}

impl Read for RawSocket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let read @ 1.. = self.received.read(into)? {
            return Ok(read);
        }
        // A timeout that is too short costs nothing until it has passed, so it is changed rarely.
        let mut has_timed_out = false;
        loop {
            let left = match self.wait {
                Wait::No => return self.receive(into, MsgFlags::MSG_DONTWAIT),
                Wait::Until(deadline) => Some(deadline.saturating_duration_since(Instant::now())),
                Wait::Forever => None,
            };
            if left.is_some_and(|left| left < Duration::from_millis(1)) {
                return self.receive(into, MsgFlags::MSG_DONTWAIT);
            }
            let is_too_long = |left| self.read_timeout.is_none_or(|timeout| timeout > left);
            if has_timed_out || left.is_some_and(is_too_long) {
                self.set_read_timeout(left.map(|left| left * 7 / 8))?;
            }
            match self.receive(into, MsgFlags::empty()) {
                Err(reason) if reason.kind() == io::ErrorKind::WouldBlock => has_timed_out = true,
                Err(reason) if reason.kind() == io::ErrorKind::Interrupted => {}
                read => return read,
            }
        }
    }
}

impl Write for RawSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.postponed.is_empty() {
            return Ok(self.postpone(bytes));
        }
        loop {
            match send(self.socket.as_raw_fd(), bytes, MsgFlags::MSG_NOSIGNAL) {
                Err(nix::Error::EINTR) => {}
                sent => return Ok(sent?),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Patient<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.raw.postponed.is_empty() {
            return Ok(self.raw.postpone(bytes));
        }

        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT;
        let mut since = None;
        loop {
            match send(self.raw.socket.as_raw_fd(), bytes, flags) {
                Err(nix::Error::EAGAIN | nix::Error::EINTR) => {}
                sent => return Ok(sent?),
            }

            let since = since.get_or_insert_with(Instant::now);
            let mut asked = [PollFd::new(self.raw.socket.as_fd(), PollFlags::POLLOUT)];
            let timeout = PollTimeout::try_from(self.interval).unwrap_or(PollTimeout::MAX);
            if poll(&mut asked, timeout) != Ok(0) {
                continue;
            }
            match (self.patience)(since.elapsed()) {
                Patience::Wait => {}
                Patience::Fail => return Err(io::ErrorKind::WouldBlock.into()),
                Patience::Postpone => return Ok(self.raw.postpone(bytes)),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
