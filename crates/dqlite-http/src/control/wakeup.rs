//! Lets a thread sleep until another thread wakes it, or until a socket has input.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Wake;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
/// The next sleep ends at once.
const CALLED: u8 = 2;

/// Waking a thread that is awake costs no system call. A connection does that several times for
/// each request.
#[derive(Debug)]
pub(super) struct Wakeup {
    event: EventFd,
    state: AtomicU8,
}

/// Why a sleep has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Woken {
    /// By a wake, or for no reason.
    Called,
    /// The socket has input, or has ended.
    Readable,
    TimedOut,
}

impl Wakeup {
    pub(super) fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Self {
            event: EventFd::from_flags(flags)?,
            state: AtomicU8::new(AWAKE),
        })
    }

    /// Only one thread may call this. Afterwards it must look at all that could have woken it.
    pub(super) fn sleep(&self, socket: Option<BorrowedFd<'_>>, deadline: Instant) -> Woken {
        let Some(left) = deadline.checked_duration_since(Instant::now()) else {
            return Woken::TimedOut;
        };
        if self.state.swap(ASLEEP, Ordering::SeqCst) == CALLED {
            self.state.swap(AWAKE, Ordering::SeqCst);
            return Woken::Called;
        }

        // The timeout has whole milliseconds, and must not end before the deadline.
        let timeout = PollTimeout::try_from(left + Duration::from_millis(1));
        let event = self.event.as_fd();
        let mut asked =
            [event, socket.unwrap_or(event)].map(|it| PollFd::new(it, PollFlags::POLLIN));
        let count = 1 + usize::from(socket.is_some());
        let ready = poll(&mut asked[..count], timeout.unwrap_or(PollTimeout::MAX));
        let was_called = self.state.swap(AWAKE, Ordering::SeqCst) == CALLED;

        if asked[0].any() == Some(true) {
            // It fails only if the counter is 0.
            let _ = self.event.read();
        }
        if asked[1].any() == Some(true) {
            Woken::Readable
        } else if ready == Ok(0) && !was_called {
            Woken::TimedOut
        } else {
            Woken::Called
        }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(CALLED, Ordering::SeqCst) == ASLEEP {
            // It fails only if the counter overflows.
            let _ = self.event.write(1);
        }
    }
}
