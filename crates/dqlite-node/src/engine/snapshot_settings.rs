//! Changes when a running engine takes snapshots, and how many log entries it keeps.
//!
//! *Engine*: libdqlite counts log entries, whatever their size, and accepts the two numbers only
//! before its start. It keeps them side by side in the memory of the node. They are found there
//! before the start: the engine's own function sets two different pairs, and only one place shows
//! first the one and then the other.

use std::ffi::c_int;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use libdqlite_sys::{Library, Node};

use super::node_memory::find_pair;

/// Pairs that are accepted, and that nothing else in a node contains.
const SAMPLES: [SnapshotNumbers; 2] = [
    SnapshotNumbers {
        threshold: 0x1a2b_3c4d,
        trailing: 0x5e6f_7081,
    },
    SnapshotNumbers {
        threshold: 0x2b3c_4d5e,
        trailing: 0x6f70_8192,
    },
];

/// What the engine counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotNumbers {
    /// Log entries between two snapshots.
    pub(crate) threshold: u32,
    /// Log entries kept behind a snapshot.
    pub(crate) trailing: u32,
}

/// The numbers of a node, until it is destroyed.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotSettings(Arc<Mutex<Option<Place>>>);

/// Threshold and trailing in the memory of the node.
#[derive(Clone, Copy, Debug)]
struct Place(NonNull<[AtomicU32; 2]>);

// SAFETY: the place is only used through atomic operations, and only before the node is destroyed.
unsafe impl Send for Place {}

impl SnapshotSettings {
    /// Finds the numbers of a node. `set` is the engine's function, which returns 0 if it has
    /// accepted a pair; the caller sets the real pair afterwards.
    ///
    /// # Safety
    /// `node` was created and not started. The result must be [closed](Self::close) before the
    /// node is destroyed.
    pub(super) unsafe fn find(
        library: &Library,
        node: *mut Node,
        set: impl Fn(SnapshotNumbers) -> c_int,
    ) -> Self {
        let samples = SAMPLES.map(|sample| [sample.threshold, sample.trailing]);
        // SAFETY: the caller's node.
        let place =
            unsafe { find_pair(library, node, samples, |sample| set(SAMPLES[sample]) == 0) };
        if place.is_none() {
            tracing::warn!(
                "this engine takes snapshots by the number of log entries only: large transactions \
                 can make the log, and the memory that it needs, many times as large as the data; \
                 set snapshot_threshold and snapshot_trailing lower"
            );
        }
        Self(Arc::new(Mutex::new(place.map(Place))))
    }

    /// Sets the numbers from the next log entry on. Returns false if this engine keeps its own.
    pub(crate) fn set(&self, numbers: SnapshotNumbers) -> bool {
        // Closing waits for the lock, so the node exists.
        let place = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(place) = *place {
            place.write(numbers);
        }
        place.is_some()
    }

    /// Forgets the place, because the node is about to be destroyed.
    pub(super) fn close(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Place {
    fn write(self, numbers: SnapshotNumbers) {
        // SAFETY: the node exists. The engine only reads these numbers, one at a time.
        let [threshold, trailing] = unsafe { self.0.as_ref() };
        threshold.store(numbers.threshold, Ordering::Relaxed);
        trailing.store(numbers.trailing, Ordering::Relaxed);
    }
}
