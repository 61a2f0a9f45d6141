//! Reads what the process uses from `/proc`.

use std::fs;

/// The resident memory of the process in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// The resident memory without mapped files, such as the executable. Linux can drop their pages at
/// any time, so they do not count for the memory limit.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    status_bytes("RssAnon:").or_else(resident_bytes)
}

fn status_bytes(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes << 10)
}

/// The number of open file descriptors.
pub(crate) fn open_fds() -> u64 {
    fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64)
}
