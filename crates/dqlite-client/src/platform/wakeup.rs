//! Wakes a thread or an event loop that waits for sockets.

use std::sync::Arc;
use std::{io, thread};

use rustix::fd::{AsFd, BorrowedFd, OwnedFd};

/// A descriptor that any thread can make readable.
#[derive(Debug)]
pub struct Wakeup(OwnedFd);

impl Wakeup {
    /// Opens a descriptor that is not readable.
    pub fn new() -> io::Result<Self> {
        super::open_echo().map(Self)
    }

    /// Runs `work` in a new thread. The result becomes readable when it has returned or panicked.
    pub fn after(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<Arc<Self>> {
        let wakeup = Arc::new(Self::new()?);
        let guard = WakeOnDrop(Arc::clone(&wakeup));
        thread::Builder::new().name(name.to_owned()).spawn(|| {
            let _guard = guard;
            work();
        })?;
        Ok(wakeup)
    }

    /// Makes the descriptor readable.
    pub fn wake(&self) {
        // The write fails only if there is no more room; the descriptor is readable then.
        let _ = rustix::io::write(&self.0, &1_u64.to_le_bytes());
    }

    /// Discards all wake-ups.
    pub fn reset(&self) {
        while rustix::io::read(&self.0, &mut [0; size_of::<u64>()]).is_ok() {}
    }
}

impl AsFd for Wakeup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

struct WakeOnDrop(Arc<Wakeup>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;
    use crate::platform::portable;

    fn is_readable_within(wakeup: &Wakeup, tv_sec: i64) -> bool {
        let timeout = Timespec { tv_sec, tv_nsec: 0 };
        poll(&mut [PollFd::new(wakeup, PollFlags::IN)], Some(&timeout)) == Ok(1)
    }

    #[test]
    fn wakeup_is_readable_until_it_is_reset() {
        let portable = Wakeup(portable::open_echo().unwrap());
        for wakeup in [Wakeup::new().unwrap(), portable] {
            for _ in 0..2 {
                assert!(!is_readable_within(&wakeup, 0));
                wakeup.wake();
                assert!(is_readable_within(&wakeup, 60));
                assert!(is_readable_within(&wakeup, 0));
                wakeup.reset();
            }
        }
    }

    #[test]
    fn thread_wakes_also_after_a_panic() {
        let wakeup = Wakeup::after("panics", || panic!("on purpose")).unwrap();
        assert!(is_readable_within(&wakeup, 60));
    }
}
