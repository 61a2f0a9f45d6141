//! Counts the memory that SQLite and the built-in functions use on this thread.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::{Running, Violation, record, running_client, with_running};
use crate::host::Host;

/// Each session may use this much without a grant, so small statements work on a full node.
const BASE_BYTES: u64 = 8 << 20;
/// A statement that frees memory may exceed the limit of its session by this much.
const RESERVE_BYTES: u64 = 4 << 20;

thread_local! {
    static USED_BYTES: Cell<u64> = const { Cell::new(0) };
    static HAS_RESERVE: Cell<bool> = const { Cell::new(false) };
    static GRANT: RefCell<Option<Grant>> = const { RefCell::new(None) };
}

/// The memory above [`BASE_BYTES`] that the host has granted to this thread.
struct Grant {
    host: Arc<dyn Host>,
    bytes: u64,
}

/// Memory of a built-in function, which counts for the session until the charge is dropped.
#[derive(Default)]
pub(crate) struct Charge(u64);

impl Charge {
    /// Returns false if the session may not have this many bytes.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let is_admitted = admit(bytes.saturating_sub(self.0));
        if is_admitted {
            count(self.0, bytes);
            self.0 = bytes;
        }
        is_admitted
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        count(self.0, 0);
    }
}

impl Grant {
    /// A grant has an eighth more than is needed, so the host is seldom asked.
    fn resize_for(&mut self, needed: u64) -> bool {
        let bytes = needed + needed / 8 - BASE_BYTES;
        let is_granted = self.host.resize_grant(self.bytes, bytes);
        if is_granted {
            self.bytes = bytes;
        }
        is_granted
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.host.resize_grant(self.bytes, 0);
    }
}

/// Lets the statements of `work` use [`RESERVE_BYTES`].
pub(crate) fn with_reserve<T>(work: impl FnOnce() -> T) -> T {
    let outer = HAS_RESERVE.replace(true);
    let result = work();
    HAS_RESERVE.set(outer);
    result
}

/// Returns true if this thread may allocate this many more bytes.
pub(crate) fn admit(bytes: u64) -> bool {
    // SQLite allocates all the time, so this is also the place to check the stack and the time.
    let checked = match with_running(Running::check_stack_and_time) {
        Some(Err(violation)) => Err(violation),
        _ => reserve(USED_BYTES.get() + bytes),
    };

    if let Err(violation) = checked {
        record(violation);
        return false;
    }
    true
}

/// Records that an allocation has changed its size.
pub(crate) fn count(old_bytes: u64, new_bytes: u64) {
    let before = USED_BYTES.get();
    // The node's own connections can move between threads.
    let used = (before + new_bytes).saturating_sub(old_bytes);
    USED_BYTES.set(used);

    if before > BASE_BYTES / 2 && used < before {
        // The grant is gone if the thread is ending.
        let _ = GRANT.try_with(|grant| shrink(&mut grant.borrow_mut(), used));
    }
}

/// Makes sure that the thread may use `needed` bytes in all.
fn reserve(needed: u64) -> Result<(), Violation> {
    if needed <= BASE_BYTES {
        return Ok(());
    }
    // The node's own statements are never refused.
    let Some(client) = running_client() else {
        return Ok(());
    };

    GRANT.with_borrow_mut(|grant| {
        let grant = grant.get_or_insert_with(|| Grant {
            host: Arc::clone(&client.host),
            bytes: 0,
        });
        let reserve = if HAS_RESERVE.get() { RESERVE_BYTES } else { 0 };
        if needed <= BASE_BYTES + grant.bytes + reserve || grant.resize_for(needed) {
            Ok(())
        } else {
            Err(Violation::Memory(needed))
        }
    })
}

/// Returns a grant to the host when half of the allowed memory is unused.
fn shrink(grant: &mut Option<Grant>, used: u64) {
    let Some(kept) = grant else {
        return;
    };
    if 2 * used > BASE_BYTES + kept.bytes {
        return;
    }

    if used > BASE_BYTES {
        // The host never refuses a smaller grant.
        kept.resize_for(used);
    } else {
        *grant = None;
    }
}
