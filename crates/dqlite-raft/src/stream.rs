//! What the event loop needs of a connection between two nodes.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

/// A connection that carries raft's messages in one direction. No call may block.
///
/// The event loop polls the descriptor. A stream that encrypts has buffers in front of it, which a
/// poll cannot see. One read or write must be short, because the other streams wait meanwhile.
pub trait Stream: Read + Write + AsFd + Send {
    /// Returns true if a read has work to do, even if the descriptor is not readable.
    fn has_unread(&self) -> bool {
        false
    }
    /// Returns true if written bytes wait for a flush.
    fn has_unsent(&self) -> bool {
        false
    }
    /// Returns true if a new stream should take this one's place, between two messages.
    fn is_too_old(&self) -> bool {
        false
    }
}

/// The calls of this type work on any stream socket.
impl Stream for UnixStream {}

/// Makes a stream without encryption from a connected socket.
pub fn plain_stream(socket: impl Into<OwnedFd>) -> io::Result<Box<dyn Stream>> {
    let socket = UnixStream::from(socket.into());
    socket.set_nonblocking(true)?;
    Ok(Box::new(socket))
}
