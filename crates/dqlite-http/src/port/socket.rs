//! The socket of an HTTP connection, which any thread can read and write.
//!
//! At home the runtime watches the socket. It must not do so while a session's thread has the
//! connection, because each request would then wake a thread of the runtime for nothing.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::mem;
use std::net::{self, Shutdown};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use nix::libc::POLLRDHUP;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::caller::Stay;
use crate::control::{Presence, Woken};

#[derive(Debug)]
pub(super) struct Socket(Mutex<SocketState>);

#[derive(Debug)]
enum SocketState {
    Home(TcpStream),
    /// The socket does not block, and stores no waker. [`Socket::wait`] notices its input. Output
    /// for which it has no room leaves after the stay.
    Away {
        stream: net::TcpStream,
        has_input: bool,
    },
    Closed,
}

/// What hyper and TLS use.
pub(super) struct Io(pub(super) Arc<Socket>);

impl Socket {
    pub(super) const fn new(stream: TcpStream) -> Self {
        Self(Mutex::new(SocketState::Home(stream)))
    }

    /// Call this on the runtime.
    pub(super) fn come_home(&self) {
        let state = &mut *self.0.lock();
        *state = match mem::replace(state, SocketState::Closed) {
            SocketState::Away { stream, .. } => {
                TcpStream::from_std(stream).map_or(SocketState::Closed, SocketState::Home)
            }
            other => other,
        };
    }

    pub(super) fn leave_home(&self) {
        let state = &mut *self.0.lock();
        let has_input = false;
        *state = match mem::replace(state, SocketState::Closed) {
            SocketState::Home(stream) => match stream.into_std() {
                Ok(stream) => SocketState::Away { stream, has_input },
                Err(_) => SocketState::Closed,
            },
            other => other,
        };
    }

    /// A running request shares the socket, so a drop would not end the connection.
    pub(super) fn close(&self) {
        *self.0.lock() = SocketState::Closed;
    }

    /// Waits on the thread of a session. Returns false if the connection must go home.
    pub(super) fn wait(&self, stay: &Stay<'_>) -> bool {
        let SocketState::Away { stream, has_input } = &mut *self.0.lock() else {
            return false;
        };
        let woken = stay.wait(stream.as_fd());
        *has_input |= woken == Woken::Readable;
        woken != Woken::TimedOut
    }

    /// Waits for the first bytes of a new connection, and leaves them in the socket.
    pub(super) fn poll_peek(
        &self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match &*self.0.lock() {
            SocketState::Home(stream) => stream.poll_peek(cx, &mut ReadBuf::new(into)),
            SocketState::Away { .. } | SocketState::Closed => closed(),
        }
    }
}

impl Presence for Socket {
    /// As for hyper, a client that has ended its output has left.
    fn has_left(&self) -> bool {
        match &*self.0.lock() {
            SocketState::Home(stream) => has_input_ended(stream.as_fd()),
            SocketState::Away { stream, .. } => has_input_ended(stream.as_fd()),
            SocketState::Closed => true,
        }
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self.0.0.lock() {
            SocketState::Home(stream) => Pin::new(stream).poll_read(cx, into),
            SocketState::Away { has_input, .. } if !*has_input => Poll::Pending,
            SocketState::Away { stream, has_input } => {
                let room = into.initialize_unfilled();
                let read = stream.read(room);

                // A short read proves that the socket is empty, which saves a system call.
                *has_input = read.as_ref().is_ok_and(|bytes| *bytes == room.len());
                pending_if_blocked(read).map_ok(|bytes| into.advance(bytes))
            }
            SocketState::Closed => closed(),
        }
    }
}

impl AsyncWrite for Io {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self.0.0.lock() {
            SocketState::Home(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            SocketState::Away { stream, .. } => pending_if_blocked(stream.write_vectored(slices)),
            SocketState::Closed => closed(),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self.0.0.lock() {
            SocketState::Home(stream) => Pin::new(stream).poll_shutdown(cx),
            SocketState::Away { stream, .. } => Poll::Ready(stream.shutdown(Shutdown::Write)),
            SocketState::Closed => closed(),
        }
    }
}

fn has_input_ended(socket: BorrowedFd<'_>) -> bool {
    let mut asked = [PollFd::new(socket, PollFlags::from_bits_retain(POLLRDHUP))];
    poll(&mut asked, PollTimeout::ZERO) == Ok(1)
}

fn closed<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

fn pending_if_blocked(result: io::Result<usize>) -> Poll<io::Result<usize>> {
    match result {
        Err(reason) if reason.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
