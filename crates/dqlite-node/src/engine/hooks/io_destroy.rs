//! `syscall`: runs `io_destroy` on a thread of its own.
//!
//! *Engine*: each segment of the log has a context for asynchronous writes, which the event loop
//! destroys when the segment is full. Linux takes 30 to 100 ms for that, so all nodes would stand
//! still after every 8 MiB. The call would also wait for running writes, but the engine makes it
//! only after the last one has finished.
//!
//! The C library has no function `io_destroy`, so the hook is `syscall`. Rust's locks call that,
//! too: the path of other calls must not take a lock.

use std::ffi::{c_long, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::{mem, ptr, thread};

use nix::errno::Errno;
use nix::libc;

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

static REAL: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

/// Makes a system call. Does not wait for `io_destroy`, unless no thread can be started.
///
/// # Safety
/// The same as for the system call.
pub unsafe fn syscall(number: c_long, args: [c_long; 6]) -> c_long {
    let Some(real) = real() else {
        Errno::ENOSYS.set();
        return -1;
    };
    // SAFETY: the caller's arguments. That of `io_destroy` is valid on any thread.
    let call =
        move || unsafe { real(number, args[0], args[1], args[2], args[3], args[4], args[5]) };
    if number == libc::SYS_io_destroy {
        let thread = thread::Builder::new().name("io-destroy".to_owned());
        if thread.spawn(call).is_ok() {
            return 0;
        }
    }
    call()
}

/// The function of the C library. It is needed before the engine is loaded.
fn real() -> Option<Syscall> {
    let mut address = REAL.load(Ordering::Relaxed);
    if address.is_null() {
        // SAFETY: a valid name.
        address = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        REAL.store(address, Ordering::Relaxed);
    }
    // SAFETY: null, or a function with this signature.
    unsafe { mem::transmute::<*mut c_void, Option<Syscall>>(address) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn context_is_destroyed_and_other_calls_report_their_errors() {
        let call = |number, first, second| {
            // SAFETY: only `io_setup` gets a pointer, which is valid.
            Errno::result(unsafe { syscall(number, [first, second, 0, 0, 0, 0]) })
        };
        let mut context: c_long = 0;
        assert_eq!(
            call(libc::SYS_io_setup, 1, &raw mut context as c_long),
            Ok(0)
        );
        assert_eq!(call(libc::SYS_io_submit, context, 0), Ok(0));
        assert_eq!(call(libc::SYS_io_destroy, context, 0), Ok(0));
        let deadline = Instant::now() + Duration::from_secs(30);
        while call(libc::SYS_io_submit, context, 0) != Err(Errno::EINVAL) {
            assert!(Instant::now() < deadline, "the context still exists");
            thread::yield_now();
        }
    }
}
