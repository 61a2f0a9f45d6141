//! The other end of a channel.

use std::io;
use std::sync::Arc;

use dqlite_http::Control;

use super::socket::{Socket, Wait};
use crate::status::line::LineHandle;

#[derive(Debug)]
pub(super) enum Line {
    Socket(Socket),
    /// SQL over HTTP calls its session directly. The channel only limits and cancels statements.
    Http(Arc<Control>),
}

impl Line {
    pub(super) fn handle(&self) -> LineHandle {
        match self {
            Self::Socket(socket) => LineHandle::Socket(socket.handle()),
            Self::Http(control) => LineHandle::Http(Arc::clone(control)),
        }
    }

    pub(super) fn has_ended(&self, both_ways: bool) -> bool {
        match self {
            Self::Socket(socket) => socket.has_ended(both_ways),
            Self::Http(control) => control.must_interrupt(),
        }
    }

    pub(super) fn socket(&mut self) -> io::Result<&mut Socket> {
        match self {
            Self::Socket(socket) => Ok(socket),
            Self::Http(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    pub(super) fn read(&mut self, into: &mut [u8], wait: Wait) -> io::Result<usize> {
        self.socket()?.read(into, wait)
    }
}
