//! Tells a read error that may pass from one that has lasted.
//!
//! An entry can need a stored page: the old page of a difference, or a first page for a reference.
//! A checkpoint replaces the log, so it waits for that page. Without an end to this wait, one bad
//! sector would stop the checkpoints of all databases for as long as no peer supplies the page.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Mutex;

use crate::sync::lock;

/// A read error is damage once so many rounds of repairs in a row have met it.
const LASTING_ROUNDS: u64 = 8;

/// The numbers of the last rounds of repairs in a row that could not read one page.
#[derive(Default)]
pub(super) struct FailedRounds(Mutex<Range<u64>>);

impl FailedRounds {
    /// The copies of a database share their pages, so one round can come here twice.
    pub(super) fn count(&self, round: u64) {
        let mut failed = lock(&self.0);
        let first = if round > failed.end {
            round
        } else {
            failed.start
        };
        *failed = first..round + 1;
    }

    /// Turns the error of a read into damage, if the error has lasted.
    pub(super) fn judge(&self, reason: io::Error) -> io::Error {
        let failed = lock(&self.0);
        if failed.end - failed.start >= LASTING_ROUNDS {
            io::Error::new(ErrorKind::InvalidData, reason)
        } else {
            reason
        }
    }
}
