//! The clock of the lease.

use std::time::Duration;

use nix::time::ClockId;

/// The time since the machine has booted. Unlike `Instant`, this clock runs during a suspend, as
/// the clocks of the other nodes do.
pub fn boot_time() -> Duration {
    ClockId::CLOCK_BOOTTIME
        .now()
        .expect("Linux has this clock")
        .into()
}
