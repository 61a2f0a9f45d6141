//! Keeps SQLite's log of each database short while the node does not lead.
//!
//! *Engine*: a follower opens a new SQLite connection for each transaction that it applies, and
//! that connection reads the whole log to build its index. With a checkpoint every 1000 frames,
//! this is most of a follower's work, and a node that was away hardly catches up. The leader keeps
//! the engine's number: its connections stay open, and a checkpoint holds up its clients.
//!
//! libdqlite has no function for the number. It stands behind the page size in the memory of the
//! node, and is changed only if exactly one place has both default values.

use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use libdqlite_sys::{Library, Node};

use super::node_memory::find_pair;
use super::raft_memory;

const LEADER_FRAMES: u32 = 1000;
const FOLLOWER_FRAMES: u32 = 32;
/// Page size and threshold of a new node.
const DEFAULTS: [u32; 2] = [4096, LEADER_FRAMES];

static PLACE: Mutex<Option<Place>> = Mutex::new(None);

/// Page size and threshold in the memory of the node.
#[derive(Debug)]
struct Place(NonNull<[AtomicU32; 2]>);

// SAFETY: the place is only used through atomic operations, and only before the node is destroyed.
unsafe impl Send for Place {}

/// Finds the threshold of a node.
///
/// # Safety
/// `node` was created and not started. [`close`] must be called before it is destroyed.
pub(super) unsafe fn find(library: &Library, node: *mut Node) {
    // SAFETY: the caller's node.
    let found = unsafe { find_pair(library, node, [DEFAULTS; 2], |_| true) };
    if found.is_none() {
        tracing::info!("this engine keeps its own checkpoint threshold; followers are slower");
    } else {
        tracing::debug!("the checkpoint threshold of followers is {FOLLOWER_FRAMES} frames");
    }
    *place() = found.map(Place);
}

/// Sets the threshold for the present role. Call this when the engine opens a database: a follower
/// does so for each transaction, and a new leader for each client.
pub(super) fn update() {
    let frames = match raft_memory::read() {
        Some(raft) if !raft.leads => FOLLOWER_FRAMES,
        _ => LEADER_FRAMES,
    };
    if let Some(place) = &*place() {
        // SAFETY: while the place is locked, the node exists. The engine only reads the number.
        let [_, threshold] = unsafe { place.0.as_ref() };
        threshold.store(frames, Ordering::Relaxed);
    }
}

/// Forgets the place, because the node is about to be destroyed.
pub(super) fn close() {
    *place() = None;
}

fn place() -> MutexGuard<'static, Option<Place>> {
    PLACE.lock().unwrap_or_else(PoisonError::into_inner)
}
