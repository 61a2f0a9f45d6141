//! Tells whether the process has the memory for a large allocation.
//!
//! Linux grants any allocation, and kills the process when it uses too much. So the node asks here
//! before the engine commits a large transaction or loads a snapshot.

use std::fs;
use std::sync::{PoisonError, RwLock};

use crate::engine::hooks::trim_memory;

/// The share of the machine's or container's memory that the process never exceeds, in percent.
const MAX_PERCENT: u64 = 95;

static BUDGET: RwLock<Option<MemoryBudget>> = RwLock::new(None);

/// The most memory that the process may use for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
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

/// Returns true if the process may use so many more bytes.
pub(crate) fn has_room(bytes: u64, need: Need) -> bool {
    let Some(budget) = *BUDGET.read().unwrap_or_else(PoisonError::into_inner) else {
        return true;
    };
    let fits = || budget.allows(resident_bytes().unwrap_or(0).saturating_add(bytes), need);
    fits() || {
        // Some of the resident memory may be free.
        trim_memory();
        fits()
    }
}

/// The memory above a node's limit that a commit may use.
pub(crate) const fn reserve(limit: u64) -> u64 {
    limit / 4
}

/// The resident memory of the process in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mut lines = status.lines();
    let line = lines.find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes << 10)
}

impl MemoryBudget {
    /// The budget of a node with this limit, on a machine or in a container with so much memory.
    pub(crate) fn new(limit: u64, available: Option<u64>) -> Self {
        // A limit above the memory counts on swap space.
        let change = available.map_or(u64::MAX, |bytes| limit.max(bytes / 100 * MAX_PERCENT));
        Self {
            growth: change.min(limit + reserve(limit)),
            change,
        }
    }

    /// Makes this the budget of the process.
    pub(crate) fn apply(self) {
        *BUDGET.write().unwrap_or_else(PoisonError::into_inner) = Some(self);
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
    fn growth_ends_at_the_reserve_and_changes_at_the_machine() {
        for (limit, available, growth, change) in [
            (400, Some(1000), 500, 950),
            (800, Some(1000), 950, 950),
            (2000, Some(1000), 2000, 2000),
            (400, None, 500, u64::MAX - 1),
        ] {
            let budget = MemoryBudget::new(limit, available);
            assert!(budget.allows(growth, Need::Growth));
            assert!(!budget.allows(growth + 1, Need::Growth));
            assert!(budget.allows(change, Need::Change));
            assert_eq!(budget.allows(change + 1, Need::Change), available.is_none());
        }
    }
}
