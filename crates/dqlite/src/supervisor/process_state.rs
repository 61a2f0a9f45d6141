//! Asks Linux for the state of another process.

use std::fmt::Display;
use std::fs;

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

/// Returns true if the process is stopped by SIGSTOP or a debugger.
pub(super) fn is_paused(pid: u32) -> bool {
    matches!(state_of(pid), Some('T' | 't'))
}

/// Returns true also for a zombie, which accepts signals until its parent waits for it. That can
/// take seconds, and a restarted server would meanwhile join the node of its predecessor.
pub(crate) fn has_ended(pid: Pid) -> bool {
    // A missing file proves nothing: the mount option `hidepid` hides processes of other users.
    state_of(pid) == Some('Z') || kill(pid, None) == Err(Errno::ESRCH)
}

fn state_of(pid: impl Display) -> Option<char> {
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&bytes);

    // The second field is the command in parentheses, which may contain any characters.
    let (_, rest) = stat.rsplit_once(')')?;
    rest.trim_start().chars().next()
}
