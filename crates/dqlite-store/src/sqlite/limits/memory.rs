//! Counts the memory that SQLite and the built-in functions use on this thread.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Client, Running, Violation, has_violation, record, running_client, with_running};
use crate::host::{GrantRequest, Host};

/// Each session may use this much without a grant, so small statements work on a full node.
const BASE_BYTES: u64 = 8 << 20;
/// Only this much of it may be in large blocks. Otherwise 100 readers of 4 MB would take 800 MB,
/// and the host could not make them wait.
const LARGE_BASE_BYTES: u64 = 1 << 20;
const LARGE_BLOCK_BYTES: u64 = 256 << 10;
/// A statement that frees memory may exceed the limit of its session by this much.
const RESERVE_BYTES: u64 = 4 << 20;
/// A loan grows in steps of this size, so the host is seldom asked.
const LOAN_STEP_BYTES: u64 = 1 << 20;

thread_local! {
    static USED: Cell<Usage> = const { Cell::new(Usage::NONE) };
    static HAS_RESERVE: Cell<bool> = const { Cell::new(false) };
    static GRANT: RefCell<Option<Grant>> = const { RefCell::new(None) };
    /// The grant of [`borrow`]. It ends with the running statement.
    static LOAN: RefCell<Option<Grant>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy)]
struct Usage {
    bytes: u64,
    /// The part that is in large blocks.
    large_bytes: u64,
    /// The size of the loan. So much of the usage needs no other grant.
    borrowed_bytes: u64,
}

/// The memory above the base that the host has granted to this thread.
struct Grant {
    host: Arc<dyn Host>,
    bytes: u64,
}

/// Memory outside SQLite, as of a built-in function or a reply. It counts for the session of this
/// thread until the charge is dropped.
#[derive(Debug, Default)]
pub struct Charge(u64);

impl Charge {
    /// A charge of no bytes.
    pub const NONE: Self = Self(0);

    /// Returns false if the session may not have this many bytes. Its running statement then has a
    /// [`Violation`].
    pub fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let is_admitted = admit(self.0, bytes.max(self.0));
        if is_admitted {
            count(self.0, bytes);
            self.0 = bytes;
        }
        is_admitted
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        if self.0 > 0 {
            count(self.0, 0);
        }
    }
}

impl Usage {
    const NONE: Self = Self {
        bytes: 0,
        large_bytes: 0,
        borrowed_bytes: 0,
    };

    /// The usage after a block has changed its size.
    const fn with(mut self, old_bytes: u64, new_bytes: u64) -> Self {
        // The node's own connections can move between threads.
        self.bytes = (self.bytes + new_bytes).saturating_sub(old_bytes);
        if new_bytes >= LARGE_BLOCK_BYTES {
            self.large_bytes += new_bytes;
        }
        if old_bytes >= LARGE_BLOCK_BYTES {
            self.large_bytes = self.large_bytes.saturating_sub(old_bytes);
        }
        self
    }

    const fn needs_grant(self) -> bool {
        self.bytes > BASE_BYTES + self.borrowed_bytes || self.large_bytes > LARGE_BASE_BYTES
    }

    /// The grant that this many eighths of the usage would need.
    fn grant_for(self, eighths: u64) -> u64 {
        let own_bytes = self.bytes.saturating_sub(self.borrowed_bytes);
        let of_all = (own_bytes * eighths / 8).saturating_sub(BASE_BYTES);
        let of_large = (self.large_bytes * eighths / 8).saturating_sub(LARGE_BASE_BYTES);
        of_all.max(of_large)
    }

    fn least_grant(self) -> u64 {
        self.grant_for(8)
    }

    /// A grant has an eighth more than is needed, so the host is seldom asked.
    fn ample_grant(self) -> u64 {
        self.grant_for(9)
    }
}

impl Grant {
    fn grow_to(&mut self, bytes: u64, client: &Client) -> bool {
        // A statement that has failed cleans up, and must not wait a second time. And a failed
        // allocation can roll back a transaction that its client wants to keep.
        let must_end = || client.must_end() && client.interrupt.allows_rollback();
        let is_granted = self.host.grow_grant(&GrantRequest {
            borrowed_bytes: USED.get().borrowed_bytes,
            old_bytes: self.bytes,
            new_bytes: bytes,
            is_writing: client.is_writing.load(Relaxed),
            may_wait: &|| !has_violation() && !must_end(),
        });

        if is_granted {
            self.bytes = bytes;
        } else if must_end() {
            record(Violation::Time);
        }
        is_granted
    }

    fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.host.shrink_grant(self.bytes, bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Lets the statements of `work` use [`RESERVE_BYTES`].
pub(crate) fn with_reserve<T>(work: impl FnOnce() -> T) -> T {
    let outer = HAS_RESERVE.replace(true);
    let result = work();
    HAS_RESERVE.set(outer);
    result
}

/// Returns true if the running statement may take memory that only makes it faster. This never
/// waits.
///
/// The loan covers all that the session uses. So the base stays free for what the statement needs.
pub(crate) fn borrow() -> bool {
    let mut used = USED.get();
    if used.bytes < used.borrowed_bytes {
        return true;
    }
    let Some(client) = running_client() else {
        return false;
    };

    let bytes = used.bytes + LOAN_STEP_BYTES;
    if !client.host.lend_memory(used.borrowed_bytes, bytes) {
        return false;
    }

    let host = Arc::clone(&client.host);
    LOAN.with_borrow_mut(|loan| loan.get_or_insert(Grant { host, bytes: 0 }).bytes = bytes);
    used.borrowed_bytes = bytes;
    USED.set(used);
    true
}

/// Returns what the statement has borrowed. SQLite has freed that memory at its reset.
pub(super) fn end_loan() {
    let mut used = USED.get();
    if used.borrowed_bytes > 0 {
        used.borrowed_bytes = 0;
        USED.set(used);
        LOAN.set(None);
    }
}

/// Returns true if a block of this thread may grow to `new_bytes`.
pub(crate) fn admit(old_bytes: u64, new_bytes: u64) -> bool {
    // SQLite allocates all the time, so this is also the place to check the stack and the time.
    let checked = match with_running(Running::check_stack_and_time) {
        Some(Err(violation)) => Err(violation),
        _ => reserve(USED.get().with(old_bytes, new_bytes)),
    };

    if let Err(violation) = checked {
        record(violation);
        return false;
    }
    true
}

/// Records that an allocation has changed its size.
pub(crate) fn count(old_bytes: u64, new_bytes: u64) {
    let before = USED.get();
    let used = before.with(old_bytes, new_bytes);
    USED.set(used);

    let may_have_grant = before.bytes > BASE_BYTES / 2 || old_bytes >= LARGE_BLOCK_BYTES;
    if may_have_grant && new_bytes < old_bytes {
        // The grant is gone if the thread is ending.
        let _ = GRANT.try_with(|grant| shrink(&mut grant.borrow_mut(), used));
    }
}

/// Makes sure that the thread may have this usage.
fn reserve(needed: Usage) -> Result<(), Violation> {
    if !needed.needs_grant() {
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
        let has_enough = needed.least_grant() <= grant.bytes + reserve;
        if has_enough || grant.grow_to(needed.ample_grant(), &client) {
            Ok(())
        } else {
            Err(Violation::Memory(needed.bytes))
        }
    })
}

/// Returns a grant to the host when half of the allowed memory is unused.
fn shrink(grant: &mut Option<Grant>, mut used: Usage) {
    let Some(kept) = grant else {
        return;
    };

    // A database in memory needs its grant again after the loan.
    used.borrowed_bytes = 0;
    if used.grant_for(16) > kept.bytes {
        return;
    }

    if used.needs_grant() {
        kept.shrink_to(used.ample_grant());
    } else {
        *grant = None;
    }
}
