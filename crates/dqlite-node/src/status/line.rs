//! The way to a client, as threads other than its own use it.

use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use dqlite_http::Control;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

#[derive(Clone, Debug)]
pub(crate) enum LineHandle {
    Socket(Arc<socket2::Socket>),
    /// A session of SQL over HTTP serves one client after another.
    Http(Arc<Control>),
}

impl LineHandle {
    /// The end of the input wakes an idle thread, and lets a busy one finish its request.
    pub(crate) fn shut_down(&self, how: Shutdown) {
        match self {
            // It fails if the other side is gone.
            Self::Socket(socket) => drop(socket.shutdown(how)),
            Self::Http(control) if how == Shutdown::Read => control.end(),
            Self::Http(control) => control.abort(),
        }
    }

    /// The address of the client, or its process.
    pub(crate) fn peer(&self) -> String {
        let socket = match self {
            Self::Socket(socket) => &**socket,
            Self::Http(control) => return control.client_address(),
        };
        if let Some(address) = socket.peer_addr().ok().and_then(|it| it.as_socket()) {
            return address.to_string();
        }
        let process = getsockopt(socket, PeerCredentials);
        process.map_or_else(|_| "unknown".to_owned(), |it| format!("pid {}", it.pid()))
    }

    /// Returns true if this is a socket that takes more bytes without a wait.
    pub(crate) fn has_room(&self) -> bool {
        let Self::Socket(socket) = self else {
            return false;
        };
        let mut writable = [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)];
        poll(&mut writable, PollTimeout::ZERO) == Ok(1)
    }

    /// Returns true if a TCP socket has bytes for which the client has no room yet.
    pub(crate) fn has_unsent_bytes(&self) -> bool {
        let Self::Socket(socket) = self else {
            return false;
        };

        // With this limit, a socket is writable only if all is sent. A Unix socket refuses the
        // option, and has no queue of its own.
        if socket.set_tcp_notsent_lowat(1).is_err() {
            return false;
        }
        let mut writable = [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)];
        let ready = poll(&mut writable, PollTimeout::ZERO);

        // 0 means the system's default.
        let _ = socket.set_tcp_notsent_lowat(0);
        ready == Ok(0)
    }
}
