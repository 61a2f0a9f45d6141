//! The connection on which a follower relays SQL over HTTP.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;

use dqlite_http::{Follower, Presence};
use dqlite_proto::{Request, Response};

use crate::channel::{Channel, ChannelSettings, has_ended};
use crate::server::Shared;
use crate::status::line::LineHandle;

#[derive(Debug)]
pub(super) struct RelayLink {
    channel: Arc<Channel>,
    /// A running statement looks at it. The channel is locked while it waits for a slow follower.
    socket: Arc<socket2::Socket>,
    settings: Arc<ChannelSettings>,
}

impl RelayLink {
    /// `None` for a channel without a socket.
    pub(super) fn new(shared: &Shared, channel: &Arc<Channel>) -> Option<Self> {
        let (_, LineHandle::Socket(socket)) = channel.controls() else {
            return None;
        };
        Some(Self {
            channel: Arc::clone(channel),
            socket,
            settings: Arc::clone(&shared.sessions.channels),
        })
    }
}

impl Presence for RelayLink {
    /// A node that stops has ended the input itself.
    fn has_left(&self) -> bool {
        has_ended(&self.socket, self.settings.is_draining())
    }
}

impl Follower for RelayLink {
    fn send(&self, response: &Response) -> bool {
        self.channel.reply(response);
        self.channel.flush().is_ok()
    }

    fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    fn take_pipeline(&self, accept: &mut dyn FnMut(&Request<'_>)) {
        self.channel.take_pipeline(accept);
    }
}
