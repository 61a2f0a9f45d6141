//! Repeats requests that are safe to repeat while nodes fail.

use std::thread;
use std::time::{Duration, Instant};

use super::failure::Result;
use crate::cli::exit_status::ExitStatus;

const PAUSE: Duration = Duration::from_millis(200);

/// Repeats a request after transient errors, until `patience` is used up.
pub(crate) fn patiently<T>(
    patience: Duration,
    mut request: impl FnMut() -> Result<T>,
) -> Result<T> {
    let begun = Instant::now();
    loop {
        match request() {
            Err(error) if error.is_transient() && begun.elapsed() < patience => {
                thread::sleep(PAUSE);
            }
            result => return result,
        }
    }
}

/// The same for the first request of a command: a wrong address is reported at once.
pub(crate) fn once_reached<T>(
    patience: Duration,
    mut request: impl FnMut() -> Result<T>,
) -> Result<T> {
    match request() {
        Err(error) if error.is_transient() && error.status != ExitStatus::Unreachable => {
            patiently(patience, request)
        }
        result => result,
    }
}
