//! Keeps a leader from sending all data to a member that lacks only a few entries, and tells which
//! members do need all data.
//!
//! *Engine*: after a failed send, a leader goes back to the last entry that the member has
//! confirmed to it. A member that was away during the election has confirmed none, and gets a
//! snapshot when it returns. This happens to every former leader that was killed.
//!
//! Here the leader begins at its newest entries again, as after an election. The index of the next
//! entry is only a guess in raft: a member rejects entries that do not fit, and the leader then
//! goes back. What counts for a commit is not changed.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};

use libdqlite_sys::Version;

use super::hooks::interrupt::engine_version;
use super::raft_memory;

/// The engine whose [`Progress`] is known.
const KNOWN_ENGINE: Version = Version::new(1, 18, 7);
/// The state in which the leader searches for the end of a member's log.
const PROBE: u16 = 0;
/// The state in which the leader loads and sends its snapshot.
const SNAPSHOT: u16 = 2;

/// The members that were seen in that state.
static WAITING: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

/// What a leader knows about one member, as the engine stores it.
#[repr(C)]
#[derive(Debug, Default)]
pub(super) struct Progress {
    state: u16,
    next: u64,
    confirmed: u64,
    _snapshot_and_times: [u64; 3],
    /// Not 0 if the member has answered within the election timeout.
    has_answered: u8,
    _features: u64,
}

/// Returns true if the records of this engine can be used.
pub(super) fn is_known() -> bool {
    engine_version() == Some(KNOWN_ENGINE) && raft_memory::read().is_some()
}

/// Corrects the next entry of silent members, and notes who waits for a snapshot.
///
/// # Safety
/// The engine's loop thread is sending entries or a heartbeat.
pub(super) unsafe fn inspect() {
    let inspect = |id, progress: &mut Progress, committed| {
        progress.correct(committed);
        if progress.state == SNAPSHOT {
            waiting().insert(id);
        }
    };
    if engine_version() == Some(KNOWN_ENGINE) {
        // SAFETY: the caller's thread, and the known engine.
        unsafe { raft_memory::change_progress(inspect) };
    }
}

/// The ids of the members that waited for a snapshot since the last call.
pub(super) fn take_waiting_for_snapshot() -> BTreeSet<u64> {
    mem::take(&mut waiting())
}

fn waiting() -> MutexGuard<'static, BTreeSet<u64>> {
    WAITING.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Progress {
    /// A member that answers may have asked for the first entry itself.
    const fn correct(&mut self, committed: u64) {
        if self.state == PROBE && self.next == 1 && self.confirmed == 0 && self.has_answered == 0 {
            self.next = committed + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_silent_members_without_a_position_are_corrected() {
        for (state, next, has_answered, corrected) in [
            (PROBE, 1, 0, 91),
            (PROBE, 1, 1, 1),
            (PROBE, 50, 0, 50),
            (SNAPSHOT, 1, 0, 1),
        ] {
            let mut progress = Progress {
                state,
                next,
                has_answered,
                ..Progress::default()
            };
            progress.correct(90);
            assert_eq!((progress.next, progress.confirmed), (corrected, 0));
        }
    }
}
