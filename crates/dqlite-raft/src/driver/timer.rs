//! Wakes the event loop at a given time. The timers of libuv count only whole milliseconds.

use std::cell::Cell;
use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::ptr;
use std::time::{Duration, Instant};

use dqlite_raft_sys as sys;

/// A descriptor that becomes readable at its deadline.
pub(super) struct Timer {
    descriptor: OwnedFd,
    deadline: Cell<Option<Instant>>,
}

impl Timer {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: the call takes only numbers, and nobody else has the new descriptor.
        let descriptor = unsafe {
            match libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_CLOEXEC) {
                -1 => return Err(io::Error::last_os_error()),
                created => OwnedFd::from_raw_fd(created),
            }
        };
        Ok(Self {
            descriptor,
            deadline: Cell::new(None),
        })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }

    /// Replaces the deadline.
    pub(super) fn set(&self, deadline: Option<Instant>) {
        if self.deadline.replace(deadline) != deadline {
            let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            arm(self.descriptor(), left);
        }
    }
}

/// The callback of the handle that polls the descriptor.
pub(super) unsafe extern "C" fn expired(handle: *mut sys::uv_handle_t, _: c_int, _: c_int) {
    let mut descriptor = -1;
    // SAFETY: libuv passes an open handle.
    unsafe { sys::uv_fileno(handle, &raw mut descriptor) };
    arm(descriptor, None);
}

fn arm(descriptor: RawFd, after: Option<Duration>) {
    let timespec = |time: Duration| libc::timespec {
        tv_sec: time.as_secs().cast_signed(),
        tv_nsec: time.subsec_nanos().into(),
    };
    // Zero stops the timer.
    let after = after.map_or(Duration::ZERO, |it| it.max(Duration::from_nanos(1)));
    let setting = libc::itimerspec {
        it_interval: timespec(Duration::ZERO),
        it_value: timespec(after),
    };
    // SAFETY: the call only reads the setting.
    let code = unsafe { libc::timerfd_settime(descriptor, 0, &raw const setting, ptr::null_mut()) };
    debug_assert_eq!(code, 0, "an open timer takes any time");
}
