//! Tells a client that its statement has crashed the process, in SQLite or in an extension.
//!
//! A client cannot tell a crash from any other lost connection, and would send a query to the next
//! leader. A signal handler cannot use TLS, so another thread sends the error.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use crate::sqlite::limits::{Client, running_client};

const SIGNALS: [Signal; 6] = [
    Signal::SIGSEGV,
    Signal::SIGBUS,
    Signal::SIGABRT,
    Signal::SIGILL,
    Signal::SIGFPE,
    Signal::SIGTRAP,
];
/// The crashed thread may hold a lock that the report needs.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

static FORMER_ACTIONS: OnceLock<[nix::Result<SigAction>; SIGNALS.len()]> = OnceLock::new();
static CRASHED: OnceLock<Arc<Client>> = OnceLock::new();
static IS_REPORTED: AtomicBool = AtomicBool::new(false);

/// Installs the handler of fatal signals. See [`Interrupt::crashed`](crate::Interrupt::crashed).
pub fn report_crashes() -> io::Result<()> {
    // The thread starts now, because a signal handler cannot start one.
    thread::Builder::new()
        .name("dqlite-crash".to_owned())
        .spawn(|| {
            CRASHED.wait().interrupt.crashed();
            IS_REPORTED.store(true, Ordering::Release);
        })?;

    let flags = SaFlags::SA_ONSTACK | SaFlags::SA_RESETHAND;
    let action = SigAction::new(SigHandler::SigAction(handle), flags, SigSet::empty());
    // SAFETY: the handler uses only atomics, its own thread's variables and plain system calls.
    FORMER_ACTIONS.get_or_init(|| SIGNALS.map(|signal| unsafe { sigaction(signal, &action) }));
    Ok(())
}

extern "C" fn handle(number: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    if let Some(client) = running_client() {
        CRASHED.get_or_init(|| client);
        let begun = Instant::now();
        while !IS_REPORTED.load(Ordering::Acquire) && begun.elapsed() < REPORT_TIMEOUT {
            thread::sleep(Duration::from_micros(100));
        }
    }

    // Rust's own handler reports a stack overflow.
    let mut former = SIGNALS
        .iter()
        .zip(FORMER_ACTIONS.get().into_iter().flatten());
    if let Some((_, Ok(action))) = former.find(|(signal, _)| **signal as c_int == number)
        && let SigHandler::SigAction(handler) = action.handler()
    {
        handler(number, info, context);
    }

    // SAFETY: a plain system call. The signal has its default action again, and ends the process.
    unsafe { libc::raise(number) };
}
