//! Replaces the supervisor of a release that cannot change its node's version.
//!
//! That supervisor is killed, and not stopped. After a stop, its workers would give up the node for
//! good. After a kill, they join the next supervisor, and so keep the node when this program ends.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{Pid, geteuid};

use super::sharing::{archive_variables, is_archive_variable, service_of, this_service};
use super::turn::{self, Turn};
use crate::checked_options::CheckedOptions;

/// The thread that waits for the moment of the replacement. Dropping this value ends the thread.
pub(super) struct Replacement {
    keep_trying: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Replacement {
    /// Returns `None` if this process cannot take the place of the supervisor behind `stream`.
    pub(super) fn begin(stream: &UnixStream, options: &CheckedOptions) -> Option<Self> {
        let peer = getsockopt(stream, sockopt::PeerCredentials).ok()?;
        if peer.uid() != geteuid().as_raw() || !has_surroundings_of(peer.pid()) {
            return None;
        }

        let (keep_trying, ended) = mpsc::channel();
        let (options, supervisor) = (options.clone(), Pid::from_raw(peer.pid()));
        let run = move || {
            while !try_to_replace(&options, supervisor, &ended)
                && ended.recv_timeout(turn::retry_pause()) == Err(RecvTimeoutError::Timeout)
            {
            }
        };
        let thread = thread::Builder::new().name("dqlite-upgrade".into());
        Some(Self {
            keep_trying: Some(keep_trying),
            thread: Some(thread.spawn(run).ok()?),
        })
    }

    /// Ends the attempts, and waits until the last one has withdrawn its announcement.
    pub(super) fn finish(mut self) {
        self.keep_trying = None;
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

/// Returns true if a supervisor that this process starts would be in the same service as `pid`, and
/// have its keys for S3.
///
/// The older workers can restore neither. A timer would take the node with it when its unit ends,
/// and a script without the keys would stop the archive.
fn has_surroundings_of(pid: i32) -> bool {
    // A process in another container has the id 0, and so no such file.
    let Ok(environment) = fs::read(format!("/proc/{pid}/environ")) else {
        return false;
    };
    let environment = String::from_utf8_lossy(&environment);
    let variables = environment.split('\0').filter_map(|it| it.split_once('='));

    let own = archive_variables();
    let mut keys = variables.filter(|(name, _)| is_archive_variable(name));
    let has_keys = keys.all(|(name, value)| own.get(name).is_some_and(|it| it == value));
    has_keys && service_of(&pid.to_string()) == this_service()
}

fn try_to_replace(options: &CheckedOptions, supervisor: Pid, ended: &Receiver<()>) -> bool {
    // Only one worker of the machine may announce the restart. No version locks this file.
    let Ok(lock) = File::open(options.node.data_dir.join("info.yaml")) else {
        return false;
    };
    if lock.try_lock().is_err() {
        return false;
    }

    let mut is_replaced = false;
    if let Ok(turn) = Turn::take(options) {
        turn.hand_over();

        // Once the connection has ended, the id may be that of another process.
        let is_joined = ended.try_recv() == Err(mpsc::TryRecvError::Empty);
        is_replaced = is_joined && kill(supervisor, Signal::SIGKILL).is_ok();
        if !is_replaced {
            turn.withdraw();
        }
    }

    // A forked child may have a copy of the descriptor.
    let _unlocked = lock.unlock();
    is_replaced
}
