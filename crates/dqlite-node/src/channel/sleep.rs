//! Lets the thread of a connection sleep until another thread or the client wants something.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::task::Wake;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::{Channel, Wait, would_block};

/// Ends one [`Channel::sleep`].
#[derive(Debug)]
pub(crate) struct Wakeup(EventFd);

impl Wakeup {
    pub(crate) fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Self(EventFd::from_flags(flags)?))
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        // It fails only if the counter overflows.
        let _ = self.0.write(1);
    }
}

impl Channel {
    /// Sleeps until the wakeup or the deadline. Any request ends it, too, and so does the end of
    /// the connection. The next `receive` finds those.
    pub(crate) fn sleep(&self, wakeup: &Wakeup, deadline: Instant) {
        let mut state = self.state.lock();
        let Ok(socket) = state.line.socket().map(|it| it.handle()) else {
            return;
        };
        while state.flush().is_ok()
            && state.input.unread().is_empty()
            && would_block(&state.read(usize::MAX, Wait::No))
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            // The timeout has whole milliseconds, and must not end before the deadline.
            let timeout = PollTimeout::try_from(left + Duration::from_millis(1));
            let mut asked =
                [wakeup.0.as_fd(), socket.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            let polled = poll(&mut asked, timeout.unwrap_or(PollTimeout::MAX));
            if polled.is_err() || asked[0].any() == Some(true) {
                return;
            }
        }
    }
}
