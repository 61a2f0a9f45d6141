//! Repeats requests that are safe to repeat while nodes fail.

use std::thread;
use std::time::{Duration, Instant};

use super::failure::{Failure, Result};
use super::progress::Progress;
use crate::cli::exit_status::ExitStatus;

const PAUSE: Duration = Duration::from_millis(200);

/// Repeats a request after transient errors, until `patience` is used up. The request must leave
/// the data as it is.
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
            result => return result.map_err(Failure::without_effect),
        }
    }
}

/// Repeats the first request of a command, but reports a wrong address at once.
pub(crate) fn once_reached<T>(
    patience: Duration,
    mut request: impl FnMut() -> Result<T>,
) -> Result<T> {
    match request() {
        Err(error) if error.is_transient() && error.status != ExitStatus::Unreachable => {
            patiently(patience, request)
        }
        result => result.map_err(Failure::without_effect),
    }
}

/// The time for which a long step is begun again after its first failure.
pub(crate) struct Patience {
    time: Duration,
    first_failure: Option<Instant>,
    last_reason: String,
}

impl Patience {
    pub(crate) const fn new(time: Duration) -> Self {
        Self {
            time,
            first_failure: None,
            last_reason: String::new(),
        }
    }

    /// Returns false if the time is used up. Otherwise reports a new reason, and pauses.
    pub(crate) fn pause(&mut self, reason: &str, progress: &mut Progress) -> bool {
        let since = self.first_failure.get_or_insert_with(Instant::now);
        if since.elapsed() > self.time {
            return false;
        }
        if reason != self.last_reason {
            progress.note(&format!("{reason}; trying again"));
            reason.clone_into(&mut self.last_reason);
        }
        thread::sleep(PAUSE);
        true
    }
}
