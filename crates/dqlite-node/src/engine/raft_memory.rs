//! Reads the state of raft in the memory of the running engine: how much of the log is committed
//! and applied here, and whether this node leads. Also changes a leader's records of its members.
//!
//! *Engine*: libdqlite has no function for it. Its structure `raft` is within the memory of the
//! node, and there the two timeouts are followed by the positions in the log. The timeouts are
//! found before the start, like the [snapshot settings](super::snapshot_settings): the engine's own
//! function sets two different pairs, and only one place shows first the one and then the other.
//! The numbers around them must be those of a new node, otherwise the place is not used.

use std::ffi::c_int;
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use libdqlite_sys::{Library, Node};

use super::follower_progress::Progress;
use super::node_memory::find_pair;

/// Latencies whose timeouts nothing else in a node contains, in milliseconds.
const SAMPLES: [u32; 2] = [200_002, 100_002];
/// Words from the timeouts to the term.
const TERM: isize = -9;
/// The word behind the timeouts: the limit for sending a snapshot, and padding.
const SNAPSHOT_TIMEOUT: isize = 1;
const SNAPSHOT_TIMEOUT_MS: u64 = 30_000;
const COMMITTED: isize = 2;
const APPLIED: isize = 3;
const STORED: isize = 4;
const ROLE: isize = 5;
/// The pointer to the members, their number, and a leader's pointer to the progress of each.
const MEMBERS: isize = -6;
const MEMBER_COUNT: isize = -5;
const PROGRESS: isize = 6;
/// `RAFT_LEADER`.
const LEADER: u16 = 3;

static PLACE: RwLock<Option<Place>> = RwLock::new(None);

/// The timeouts in the memory of the node.
#[derive(Clone, Copy, Debug)]
struct Place(NonNull<AtomicU64>);

// SAFETY: the place is only read, through atomic operations, and only before the node is destroyed.
unsafe impl Send for Place {}
// SAFETY: as above.
unsafe impl Sync for Place {}

/// A member of the cluster, as the engine stores it.
#[repr(C)]
struct Member {
    id: u64,
    _address: usize,
    _role: c_int,
}

/// What raft knows on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RaftState {
    pub(crate) term: u64,
    /// The last entry of the log that this node knows to be committed.
    pub(crate) committed: u64,
    /// The last entry that is in the databases.
    pub(crate) applied: u64,
    /// The last entry on the disk; 0 while a snapshot replaces the log.
    pub(crate) stored: u64,
    pub(crate) leads: bool,
}

impl RaftState {
    /// The last entry that is stored here or committed. Followers can be faster than the leader's
    /// own disk.
    pub(crate) fn log_end(self) -> u64 {
        self.stored.max(self.committed)
    }
}

/// Reads the state of the running engine; `None` if there is none, or if its memory is unknown.
pub(crate) fn read() -> Option<RaftState> {
    // While it is locked, the node exists.
    let place = PLACE.read().unwrap_or_else(PoisonError::into_inner);
    place.map(Place::read)
}

/// On a leader, calls `change` with the id and progress of each member and the last committed
/// entry.
///
/// # Safety
/// The engine stores [`Member`] and [`Progress`] in this form. This is its loop thread, which is
/// not in the middle of changing its role or the members.
pub(super) unsafe fn change_progress(change: impl Fn(u64, &mut Progress, u64)) {
    let locked = PLACE.read().unwrap_or_else(PoisonError::into_inner);
    let Some(place) = locked.filter(|place| place.read().leads) else {
        return;
    };
    // SAFETY: the node exists. A leader has one record for each member, used by this thread only.
    unsafe {
        let count = place.0.offset(MEMBER_COUNT).cast::<u32>().read() as usize;
        let members = place.0.offset(MEMBERS).cast::<*const Member>().read();
        let records = place.0.offset(PROGRESS).cast::<*mut Progress>().read();
        if members.is_null() || records.is_null() {
            return;
        }
        let records = slice::from_raw_parts_mut(records, count);
        for (member, progress) in slice::from_raw_parts(members, count).iter().zip(records) {
            change(member.id, progress, place.word(COMMITTED));
        }
    }
}

/// Finds the state of a node. `set` is the engine's function for the latency, which returns 0 if it
/// has accepted it; the caller sets the real one afterwards.
///
/// # Safety
/// `node` was created and not started. [`close`] must be called before it is destroyed.
pub(super) unsafe fn find(library: &Library, node: *mut Node, set: impl Fn(u32) -> c_int) {
    let timeouts = |latency: u32| [latency * 15, latency * 15 / 10];
    let set = |sample: usize| set(SAMPLES[sample]) == 0;
    // SAFETY: the caller's node.
    let found = unsafe { find_pair(library, node, SAMPLES.map(timeouts), set) };
    let place = found.map(|pair| Place(pair.cast()));
    let place = place.filter(|place| {
        place.0.is_aligned()
            && place.word(SNAPSHOT_TIMEOUT) & u64::from(u32::MAX) == SNAPSHOT_TIMEOUT_MS
            && place.read() == RaftState::default()
    });
    *PLACE.write().unwrap_or_else(PoisonError::into_inner) = place;
}

/// Forgets the state, because the engine is about to stop.
pub(super) fn close() {
    *PLACE.write().unwrap_or_else(PoisonError::into_inner) = None;
}

impl Place {
    fn word(self, offset: isize) -> u64 {
        // SAFETY: the node exists, and the structure `raft` surrounds this place by more words. The
        // engine's thread changes them, hence the atomic type.
        unsafe { self.0.offset(offset).as_ref() }.load(Ordering::Acquire)
    }

    fn read(self) -> RaftState {
        // SAFETY: as above; a half of the word is the role.
        let role = unsafe { self.0.offset(ROLE).cast::<AtomicU32>().as_ref() };
        let [low, high, ..] = role.load(Ordering::Acquire).to_le_bytes();
        RaftState {
            term: self.word(TERM),
            committed: self.word(COMMITTED),
            applied: self.word(APPLIED),
            stored: self.word(STORED),
            leads: u16::from_le_bytes([low, high]) == LEADER,
        }
    }
}
