//! Checks the invariants of replication, also in optimized builds.

use std::io::{self, Write as _};
use std::panic::Location;
use std::process;

/// Ends the process unless the rule holds. A panic would end only one session, and the other
/// sessions would go on with a wrong state. The next start builds the state from the log.
#[track_caller]
pub(crate) fn invariant(holds: bool, rule: &str) {
    if !holds {
        // The process ends even if nobody reads the message.
        let _ = writeln!(
            io::stderr(),
            "Assertion failed at {}: {rule}",
            Location::caller()
        );
        process::abort();
    }
}
