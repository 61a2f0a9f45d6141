//! Tells whether the process has the memory for a large allocation.
//!
//! Linux grants any allocation, and kills the process when it uses too much. So the node asks here
//! before it commits a large transaction, copies a snapshot, or lets a statement take much memory.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};

use dqlite_raft::memory_advice;
use dqlite_store::PageFile;
use parking_lot::Mutex;

use crate::status::process::anonymous_bytes;

/// The share of the machine's or container's memory that the process never exceeds, in percent.
const MAX_PERCENT: u64 = 95;

/// The memory that the process may use. The default has no limit.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    limits: Option<Limits>,
    is_full: AtomicBool,
    grants: Mutex<Grants>,
    page_file: OnceLock<Arc<PageFile>>,
}

/// The memory that is granted to the statements of sessions.
#[derive(Debug, Default)]
struct Grants {
    total: u64,
    /// An estimate of the process's other memory.
    rest: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    lasting: u64,
    /// The most for a moment, by what it is needed for.
    growth: u64,
    change: u64,
}

/// What memory is needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// More data, or a second copy of it. This may exceed the limit by its [`reserve`].
    Growth,
    /// Changes and deletions, which may take all that the machine has.
    Change,
}

impl MemoryBudget {
    /// The budget of a node with this limit, on a machine or in a container with this much memory.
    pub(crate) fn new(limit: Option<u64>, available: Option<u64>) -> Self {
        Self {
            limits: limit.map(|limit| Limits::new(limit, available)),
            ..Self::default()
        }
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        self.limits.map(|limits| limits.lasting)
    }

    /// Lets the budget take the memory of this file's cache before it refuses anything.
    pub(crate) fn set_page_file(&self, page_file: &Arc<PageFile>) {
        self.page_file.get_or_init(|| Arc::clone(page_file));
    }

    /// Returns true while a quarter of the limit is unused.
    pub(crate) fn has_spare(&self) -> bool {
        self.limit()
            .is_none_or(|limit| anonymous_bytes().unwrap_or(0) + reserve(limit) < limit)
    }

    /// Returns memory to the system until `is_enough`: first free memory, and then the cache.
    pub(crate) fn reclaim(&self, is_enough: impl Fn() -> bool) -> bool {
        let is_enough_after_release = || {
            release_free_memory();
            is_enough()
        };
        is_enough()
            || is_enough_after_release()
            || self.page_file.get().is_some_and(|it| it.clear_cache()) && is_enough_after_release()
    }

    /// Returns true if the process may use this many more bytes.
    pub(crate) fn has_room(&self, bytes: u64, need: Need) -> bool {
        let Some(limits) = self.limits else {
            return true;
        };
        self.reclaim(|| limits.allows(anonymous_bytes().unwrap_or(0).saturating_add(bytes), need))
    }

    /// Changes the grant of one session. Returns false if the session may not have that much.
    pub(crate) fn resize_grant(&self, old: u64, new: u64) -> bool {
        static FIRST_GRANT: Once = Once::new();
        let Some(limits) = self.limits else {
            return true;
        };
        if new <= old {
            self.grants.lock().total -= old - new;
            return true;
        }
        // Memory that a large statement has freed must not count against other writers.
        FIRST_GRANT.call_once(dqlite_raft::release_large_blocks);
        self.reclaim(|| {
            let mut grants = self.grants.lock();
            grants.measure(anonymous_bytes().unwrap_or(0));
            grants.grow(old, new, limits.growth)
        })
    }

    /// The resident memory without that of large statements, which must not stop other writers.
    pub(crate) fn lasting_bytes(&self) -> Option<u64> {
        let mut grants = self.grants.lock();
        let resident = anonymous_bytes()?;
        grants.measure(resident);
        Some(resident.saturating_sub(grants.total))
    }

    /// Returns false while data in memory exceeds the limit. Deletions, and insertions into the
    /// pages that they leave, still work then. Growth in the page file takes no lasting memory.
    pub(crate) fn may_grow(&self) -> bool {
        !self.is_full.load(Ordering::Relaxed) || self.page_file.get().is_some_and(|it| it.is_used())
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}

/// The memory above a node's limit that a commit may use.
const fn reserve(limit: u64) -> u64 {
    limit / 4
}

/// Returns free memory to the system. This can take a while.
pub(crate) fn release_free_memory() {
    dqlite_store::release_free_pages(memory_advice::page_bytes(), memory_advice::release);
    dqlite_raft::release_free_memory();
}

impl Grants {
    /// Any part of the grants may be resident by now. So the estimate changes only as far as the
    /// measurement proves it wrong.
    fn measure(&mut self, resident: u64) {
        self.rest = self
            .rest
            .clamp(resident.saturating_sub(self.total), resident);
    }

    /// A session may have half of what the others leave, so the next session finds memory too.
    const fn grow(&mut self, old: u64, new: u64, ceiling: u64) -> bool {
        let others = self.total - old;
        let fits = new <= ceiling.saturating_sub(self.rest + others) / 2;
        if fits {
            self.total = others + new;
        }
        fits
    }
}

impl Limits {
    fn new(limit: u64, available: Option<u64>) -> Self {
        // A limit above the memory counts on swap space.
        let change = available.map_or(u64::MAX, |bytes| limit.max(bytes / 100 * MAX_PERCENT));
        Self {
            lasting: limit,
            growth: change.min(limit + reserve(limit)),
            change,
        }
    }

    const fn allows(self, bytes: u64, need: Need) -> bool {
        match need {
            Need::Growth => bytes <= self.growth,
            Need::Change => bytes <= self.change,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_count_once_whether_they_are_resident_or_not() {
        for resident in [600, 700, 800] {
            let mut grants = Grants::default();
            grants.measure(600);
            assert!(!grants.grow(0, 201, 1000) && grants.grow(0, 200, 1000));
            grants.measure(resident);
            assert!(!grants.grow(0, 101, 1000) && grants.grow(0, 100, 1000));
        }
    }

    #[test]
    fn growth_ends_at_the_reserve_and_changes_at_the_machine() {
        for (limit, available, growth, change) in [
            (400, Some(1000), 500, 950),
            (800, Some(1000), 950, 950),
            (2000, Some(1000), 2000, 2000),
            (400, None, 500, u64::MAX - 1),
        ] {
            let budget = Limits::new(limit, available);
            assert!(budget.allows(growth, Need::Growth));
            assert!(!budget.allows(growth + 1, Need::Growth));
            assert!(budget.allows(change, Need::Change));
            assert_eq!(budget.allows(change + 1, Need::Change), available.is_none());
        }
    }
}
