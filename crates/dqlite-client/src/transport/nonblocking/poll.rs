//! Waiting with poll(2), with a deadline and a check for interrupts.

use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use super::Link;
use crate::error::{Error, ErrorKind, Result};
use crate::platform::{self, BorrowedFd};
use crate::transport::silence::{MIN_SILENCE, SILENCE_TIMEOUT};

/// Called after each signal and at least every 100 ms. Returning true ends the wait.
pub type Interrupt<'a> = &'a mut dyn FnMut() -> bool;

pub(crate) const INTERRUPT_PERIOD: Duration = Duration::from_millis(100);

/// An interrupt check that never ends the wait.
pub const fn never() -> bool {
    false
}

/// The readiness of a descriptor. Both fields are false if the deadline has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// A read will not block. It may report the end of the connection.
    pub readable: bool,
    /// A write will not block.
    pub writable: bool,
}

impl Ready {
    /// Returns true if the deadline has passed.
    pub const fn is_late(self) -> bool {
        !self.readable && !self.writable
    }
}

/// Waits until the link can be read or written, or the deadline has passed.
///
/// Returns an error of kind Usage if `interrupt` returned true.
pub fn wait(
    link: &Link,
    read: bool,
    write: bool,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Ready> {
    let mut fds = [PollFd::new(link, interest(read, write))];
    poll_server(link, &mut fds, deadline, interrupt)?;
    Ok(readiness(&fds[0]))
}

/// Like [`wait`], but returns `None` as soon as `other` is readable.
pub fn wait_or(
    link: &Link,
    read: bool,
    write: bool,
    other: BorrowedFd<'_>,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Option<Ready>> {
    let mut fds = [
        PollFd::new(link, interest(read, write)),
        PollFd::new(&other, PollFlags::IN),
    ];
    poll_server(link, &mut fds, deadline, interrupt)?;
    let woken = readiness(&fds[1]).readable;
    Ok((!woken).then(|| readiness(&fds[0])))
}

/// Returns true if a descriptor becomes readable within `window`. Does not sleep.
pub(super) fn is_readable_within(fd: BorrowedFd<'_>, window: Duration) -> bool {
    let until = Instant::now() + window;
    let mut fds = [PollFd::new(&fd, PollFlags::IN)];
    while Instant::now() < until {
        if rustix::event::poll(&mut fds, Some(&Timespec::default())) == Ok(1) {
            return true;
        }
    }
    false
}

/// Waits for the server of `link`, and reports its silence.
fn poll_server(
    link: &Link,
    fds: &mut [PollFd<'_>],
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<()> {
    wait_with(link, deadline, |until| {
        poll(fds, Some(until), &mut *interrupt)?;
        Ok(fds.iter().any(|fd| !readiness(fd).is_late()))
    })
}

/// Waits for the server of `link` with the caller's own `wait`, and reports the server's silence.
/// `wait` returns false if nothing has happened until the given time.
pub fn wait_with<E>(
    link: &Link,
    deadline: Instant,
    mut wait: impl FnMut(Instant) -> Result<bool, E>,
) -> Result<(), E> {
    let started = Instant::now();
    let silent_at = deadline.min(started + SILENCE_TIMEOUT);
    if wait(silent_at)? {
        return Ok(());
    }

    if silent_at >= started + MIN_SILENCE {
        link.report_silence(deadline);
    }
    if silent_at < deadline {
        wait(deadline)?;
    }
    Ok(())
}

pub(crate) fn interest(read: bool, write: bool) -> PollFlags {
    let mut flags = PollFlags::empty();
    flags.set(PollFlags::IN, read);
    flags.set(PollFlags::OUT, write);
    flags
}

pub(crate) fn readiness(fd: &PollFd<'_>) -> Ready {
    let seen = fd.revents();
    let ended = seen.intersects(PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL);
    // On Windows, `IN` is two bits, of which one is enough.
    Ready {
        readable: ended || seen.intersects(PollFlags::IN),
        writable: ended || seen.intersects(PollFlags::OUT),
    }
}

/// Waits for one of several descriptors, or until `until`.
pub(crate) fn poll(
    fds: &mut [PollFd<'_>],
    until: Option<Instant>,
    interrupt: Interrupt<'_>,
) -> Result<()> {
    loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let slice = left.map_or(INTERRUPT_PERIOD, |left| left.min(INTERRUPT_PERIOD));
        match poll_once(fds, slice) {
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => return Ok(()),
            Err(error) => {
                let reason = platform::describe(&error.into());
                let text = format!("cannot wait for the network: {reason}");
                return Err(Error::new(ErrorKind::Lost, text));
            }
        }

        if interrupt() {
            return Err(Error::interrupted());
        }
        if left.is_some_and(|left| left <= slice) && until <= Some(Instant::now()) {
            return Ok(());
        }
    }
}

fn poll_once(fds: &mut [PollFd<'_>], timeout: Duration) -> Result<usize, Errno> {
    // Windows refuses to poll nothing, and no signal ends its waits.
    if cfg!(windows) && fds.is_empty() {
        std::thread::sleep(timeout);
        return Ok(0);
    }
    let timeout = Timespec::try_from(timeout).map_err(|_| Errno::INVAL)?;
    rustix::event::poll(fds, Some(&timeout))
}
