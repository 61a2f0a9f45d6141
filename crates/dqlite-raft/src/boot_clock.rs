//! The clock of the lease.

use std::time::Duration;

/// The time since the machine has booted. Unlike `Instant`, this clock runs during a suspend, as
/// the clocks of the other nodes do.
pub fn boot_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call only writes the result.
    let code = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(code, 0, "Linux has this clock");
    let nanoseconds = u32::try_from(time.tv_nsec).expect("less than a second");
    Duration::new(time.tv_sec.cast_unsigned(), nanoseconds)
}
