//! Asks Linux for the state of another process.

use std::fmt::Display;
use std::fs;

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

/// The number of fields between `state` and `num_threads` in `/proc/PID/stat`.
const FIELDS_BEFORE_THREADS: usize = 16;

#[derive(Debug, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Zombie,
}

/// Returns true if the process is stopped by SIGSTOP or a debugger.
pub(super) fn is_paused(pid: u32) -> bool {
    state_of(pid) == Some(State::Paused)
}

/// Returns true also for a zombie, which accepts signals until its parent waits for it. That can
/// take seconds, and a restarted server would meanwhile join the node of its predecessor.
pub(crate) fn has_ended(pid: Pid) -> bool {
    // A missing file proves nothing: the mount option `hidepid` hides processes of other users.
    state_of(pid) == Some(State::Zombie) || kill(pid, None) == Err(Errno::ESRCH)
}

fn state_of(pid: impl Display) -> Option<State> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse(&String::from_utf8_lossy(&stat))
}

fn parse(stat: &str) -> Option<State> {
    // The second field is the command in parentheses, which may contain any characters.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace();
    let letter = fields.next()?;
    let threads = fields.nth(FIELDS_BEFORE_THREADS)?;

    // The letter is that of the main thread. After its `pthread_exit`, the other threads go on.
    Some(match letter {
        "T" | "t" => State::Paused,
        "Z" if threads == "1" => State::Zombie,
        _ => State::Running,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(letter: char, threads: u32) -> Option<State> {
        parse(&format!(
            "71 (a) Z (b) {letter} 1 71 71 0 -1 4194304 90 0 0 0 0 0 0 0 20 0 {threads} 0 5512"
        ))
    }

    #[test]
    fn process_is_a_zombie_only_after_its_last_thread() {
        assert_eq!(state('Z', 1), Some(State::Zombie));
        assert_eq!(state('Z', 2), Some(State::Running));
        assert_eq!(state('S', 1), Some(State::Running));
    }

    #[test]
    fn signal_and_debugger_pause_a_process() {
        assert_eq!(state('T', 9), Some(State::Paused));
        assert_eq!(state('t', 9), Some(State::Paused));
    }
}
