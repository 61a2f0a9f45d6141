//! Notices when the application that started the node ends, so that the node ends as well.
//!
//! Three signs are used, because none is reliable alone: the end of stdin (a forked process may
//! hold a copy of the pipe), the parent-death signal of the kernel, and a pidfd of the parent.

use std::os::fd::{AsFd as _, OwnedFd};
use std::thread;
use std::time::Duration;

use dqlite_node::exit_now;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};
use rustix::process::{PidfdFlags, pidfd_open};

/// The process ends after this time even if its stop does not finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The process that started this one.
#[derive(Debug)]
pub(crate) struct Parent {
    pid: Pid,
    handle: Option<OwnedFd>,
}

impl Parent {
    /// Requests SIGTERM for the end of the parent and opens a pidfd of it. Returns `None` if the
    /// parent has ended already. Must be the first call in the process.
    pub(crate) fn watch() -> Option<Self> {
        let pid = getppid();
        if let Err(errno) = prctl::set_pdeathsig(Signal::SIGTERM) {
            tracing::warn!("ask for the parent-death signal: {errno}");
        }
        let raw = rustix::process::Pid::from_raw(pid.as_raw())?;
        // Kernels before 5.3 have no pidfd. The other two signs are left.
        let handle = pidfd_open(raw, PidfdFlags::empty()).ok();
        let parent = Self { pid, handle };
        (!parent.is_gone()).then_some(parent)
    }

    /// Returns true if the parent has ended: the process then has another one.
    pub(crate) fn is_gone(&self) -> bool {
        getppid() != self.pid
    }

    /// Calls `act` in a separate thread when the parent ends.
    pub(crate) fn when_gone(&self, act: impl FnOnce() + Send + 'static) {
        let Some(handle) = self
            .handle
            .as_ref()
            .and_then(|handle| handle.try_clone().ok())
        else {
            return;
        };
        let watch = thread::Builder::new()
            .name("dqlite-parent".to_owned())
            .spawn(move || {
                let mut watched = [PollFd::new(handle.as_fd(), PollFlags::POLLIN)];
                while poll(&mut watched, PollTimeout::NONE) == Err(Errno::EINTR) {}
                act();
            });
        if let Err(reason) = watch {
            tracing::warn!("start the thread that watches the parent: {reason}");
        }
    }
}

/// Ends the process after three seconds, whatever it does then.
pub(crate) fn limit_remaining_time() {
    let begun = thread::Builder::new()
        .name("dqlite-stop".to_owned())
        .spawn(|| {
            thread::sleep(STOP_TIMEOUT);
            exit_now(dqlite_control::exit::CLEAN);
        });
    if begun.is_err() {
        exit_now(dqlite_control::exit::CLEAN);
    }
}
