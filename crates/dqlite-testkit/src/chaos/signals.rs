//! Lets Ctrl-C end a run in order, with its checks.

use std::sync::mpsc::{Receiver, channel};
use std::{process, thread};

use nix::sys::signal::{SigSet, Signal};

/// The exit status that shells use for Ctrl-C.
const STOPPED: i32 = 130;

/// Closes the channel at the first Ctrl-C or SIGTERM. The second one ends the process. Call this
/// before any other thread starts.
pub fn stop_at_signal() -> nix::Result<Receiver<()>> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block()?;

    let (open, stop) = channel();
    thread::spawn(move || {
        let first = signals.wait();
        drop(open);
        if first.and_then(|_| signals.wait()).is_ok() {
            process::exit(STOPPED);
        }
    });
    Ok(stop)
}
