//! Wakes the event loop. A wake-up costs a system call only while the loop sleeps.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

use nix::sys::eventfd::{EfdFlags, EventFd};

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
pub(crate) struct Waker {
    state: AtomicU8,
    /// A simulation never sleeps, and has no descriptor.
    event: OnceLock<EventFd>,
}

impl Waker {
    /// Ends the present sleep of the loop, or prevents the next one.
    pub(crate) fn wake(&self) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == ASLEEP {
            // The write fails only if the counter is full, and the loop wakes then, too.
            let _ = self.event().write(1);
        }
    }

    /// Call this before the first sleep.
    pub(crate) fn open(&self) -> io::Result<()> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        self.event.get_or_init(|| event);
        Ok(())
    }

    /// The descriptor that becomes readable when a sleep must end.
    pub(crate) fn event(&self) -> &EventFd {
        self.event.get().expect("the loop has opened its waker")
    }

    /// Runs `poll`, and tells it whether it may block.
    pub(crate) fn sleep<T>(&self, wants_to: bool, poll: impl FnOnce(bool) -> T) -> T {
        // A wake-up that came before this swap has written no event, so the loop must not block.
        let may_block = wants_to && self.state.swap(ASLEEP, Ordering::AcqRel) == AWAKE;
        let result = poll(may_block);

        // The loop looks for work next. A swap, unlike a store, lets it see what a waker has done.
        self.state.swap(AWAKE, Ordering::AcqRel);
        result
    }
}
