//! Tells whether the process has the memory for a large allocation.
//!
//! Linux grants any allocation, and kills the process when it uses too much. So the node asks here
//! before it commits a large transaction, copies a snapshot, or lets a statement take much memory.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};

use dqlite_raft::memory_advice;
use dqlite_store::{GrantRequest, PageFile};
use parking_lot::{Condvar, Mutex};

use super::request_budget::RequestBudgets;
use crate::status::process::anonymous_bytes;

/// The share of the machine's or container's memory that the process never exceeds, in percent.
const MAX_PERCENT: u64 = 95;
/// How long a statement waits for the memory of others, and how long if none of them ends.
const GRANT_TIMEOUT: Duration = Duration::from_mins(1);
const STANDSTILL_TIMEOUT: Duration = Duration::from_secs(10);
/// A waiting statement notices an interrupt within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Queries are many once the grants have this part of the limit. See [`Grants::decide`].
const CROWD_PARTS: u64 = 8;
/// Loans end once the grants have this part of the limit, so loans alone make no crowd.
const LOAN_PARTS: u64 = 2 * CROWD_PARTS;

/// The memory that the process may use. The default has no limit.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    pub(crate) requests: RequestBudgets,
    limits: Mutex<Option<Limits>>,
    is_full: AtomicBool,
    grants: Mutex<Grants>,
    grant_returned: Condvar,
    page_file: OnceLock<Arc<PageFile>>,
}

/// The memory that is granted to the statements of sessions.
#[derive(Debug, Default)]
struct Grants {
    total: u64,
    /// The number of sessions with a grant.
    holders: u64,
    /// When the last of them has returned all of it.
    last_end: Option<Instant>,
    /// The part of the sessions that wait for more.
    of_waiters: u64,
    /// An estimate of the process's other memory.
    rest: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Grant,
    /// The memory may come from other sessions.
    Wait,
    Refuse,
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
        let budget = Self::default();
        budget.set_limits(limit, available);
        budget
    }

    pub(crate) fn set_limits(&self, limit: Option<u64>, available: Option<u64>) {
        *self.limits.lock() = limit.map(|limit| Limits::new(limit, available));
        self.requests.follow(limit);
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        self.limits().map(|limits| limits.lasting)
    }

    fn limits(&self) -> Option<Limits> {
        *self.limits.lock()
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
        let Some(limits) = self.limits() else {
            return true;
        };
        self.reclaim(|| limits.allows(anonymous_bytes().unwrap_or(0).saturating_add(bytes), need))
    }

    /// Grants more to one session, if necessary after a wait. Returns false if the session may not
    /// have that much.
    pub(crate) fn grow_grant(&self, request: &GrantRequest<'_>) -> bool {
        static FIRST_GRANT: Once = Once::new();
        let Some(limits) = self.limits() else {
            self.grants.lock().add(request.old_bytes, request.new_bytes);
            return true;
        };
        // Memory that a large statement has freed must not count against other writers.
        FIRST_GRANT.call_once(dqlite_raft::release_large_blocks);

        let begun = Instant::now();
        loop {
            let mut grants = self.grants.lock();
            match grants.try_to_grow(request, limits) {
                Decision::Grant => return true,
                Decision::Refuse => break,
                Decision::Wait => {}
            }

            let own_bytes = request.old_bytes + request.borrowed_bytes;
            grants.of_waiters += own_bytes;
            self.grant_returned.wait_for(&mut grants, CHECK_INTERVAL);
            grants.of_waiters -= own_bytes;
            let moved = grants.last_end.map_or(begun, |it| it.max(begun));
            drop(grants);

            let is_late = begun.elapsed() >= GRANT_TIMEOUT || moved.elapsed() >= STANDSTILL_TIMEOUT;
            if is_late || !(request.may_wait)() {
                break;
            }
        }

        // The cache goes only now. Queries that take turns would else keep it empty.
        let is_granted = || self.grants.lock().try_to_grow(request, limits) == Decision::Grant;
        self.reclaim(is_granted)
    }

    /// Grants more to a statement that can do without. This neither waits nor empties the cache.
    pub(crate) fn lend(&self, old_bytes: u64, new_bytes: u64) -> bool {
        let Some(limit) = self.limit().filter(|_| self.has_spare()) else {
            return false;
        };

        let mut grants = self.grants.lock();
        let fits = grants.total - old_bytes + new_bytes <= limit / LOAN_PARTS;
        if fits {
            grants.add(old_bytes, new_bytes);
        }
        fits
    }

    pub(crate) fn shrink_grant(&self, old_bytes: u64, new_bytes: u64) {
        let mut grants = self.grants.lock();
        grants.total -= old_bytes - new_bytes;
        if new_bytes == 0 {
            grants.holders -= 1;
            grants.last_end = Some(Instant::now());
        }
        self.grant_returned.notify_all();
    }

    /// This never waits. A session that has the lock asks for a grant, or returns one.
    pub(crate) fn has_grants(&self) -> bool {
        self.grants.try_lock().is_none_or(|it| it.total > 0)
    }

    /// Returns true if the process has used half of what it may use above its limit.
    pub(crate) fn is_near_ceiling(&self) -> bool {
        let (Some(limits), Some(resident)) = (self.limits(), anonymous_bytes()) else {
            return false;
        };
        resident > limits.lasting.midpoint(limits.growth)
    }

    /// The resident memory without that of large statements, which must not stop other writers.
    ///
    /// This never waits, and returns `None` instead. Behind 50 sessions that are short of CPU, the
    /// node's loops would stand still for seconds.
    pub(crate) fn lasting_bytes(&self) -> Option<u64> {
        let mut grants = self.grants.try_lock()?;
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

    fn try_to_grow(&mut self, request: &GrantRequest<'_>, limits: Limits) -> Decision {
        self.measure(anonymous_bytes().unwrap_or(0));
        let decision = self.decide(request, limits);
        if decision == Decision::Grant {
            self.add(request.old_bytes, request.new_bytes);
        }
        decision
    }

    fn add(&mut self, old_bytes: u64, new_bytes: u64) {
        self.total += new_bytes - old_bytes;
        self.holders += u64::from(old_bytes == 0);
    }

    /// A session may have half of what the others leave, so the next session finds memory too.
    const fn decide(&self, request: &GrantRequest<'_>, limits: Limits) -> Decision {
        let others = self.total - request.old_bytes - request.borrowed_bytes;

        // One more of many queries leaves the memory above the limit to writers. It also leaves
        // room for the queries that have begun: each may have read such a value, and then needs as
        // much again for its reply.
        let is_one_more = request.old_bytes == 0 && !request.is_writing;
        let ceiling = if is_one_more && others > limits.lasting / CROWD_PARTS {
            limits
                .lasting
                .saturating_sub(self.holders * request.new_bytes)
        } else {
            limits.growth
        };
        if request.new_bytes <= ceiling.saturating_sub(self.rest + others) / 2 {
            return Decision::Grant;
        }

        // Sessions that all wait would wait for each other.
        let fits_alone = request.new_bytes <= limits.growth.saturating_sub(self.rest) / 2;
        if fits_alone && others > self.of_waiters {
            Decision::Wait
        } else {
            Decision::Refuse
        }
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

    /// The decision of a node with a limit of 800, and so a ceiling of 1,000.
    fn decide(grants: &Grants, old_bytes: u64, new_bytes: u64, is_writing: bool) -> Decision {
        let request = GrantRequest {
            borrowed_bytes: 0,
            old_bytes,
            new_bytes,
            is_writing,
            may_wait: &|| true,
        };
        grants.decide(&request, Limits::new(800, None))
    }

    #[test]
    fn grants_count_once_whether_they_are_resident_or_not() {
        for resident in [600, 700, 800] {
            let mut grants = Grants::default();
            grants.measure(600);
            assert_eq!(decide(&grants, 0, 201, true), Decision::Refuse);
            assert_eq!(decide(&grants, 0, 200, true), Decision::Grant);
            grants.total = 200;
            grants.measure(resident);
            assert_eq!(decide(&grants, 0, 101, true), Decision::Wait);
            assert_eq!(decide(&grants, 0, 100, true), Decision::Grant);
        }
    }

    #[test]
    fn session_does_not_wait_for_its_own_loan() {
        let grants = Grants {
            total: 50,
            rest: 600,
            ..Grants::default()
        };
        assert_eq!(decide(&grants, 0, 200, true), Decision::Wait);

        let request = GrantRequest {
            old_bytes: 0,
            new_bytes: 200,
            borrowed_bytes: 50,
            is_writing: true,
            may_wait: &|| true,
        };
        let decision = grants.decide(&request, Limits::new(800, None));
        assert_eq!(decision, Decision::Grant);
    }

    #[test]
    fn new_queries_wait_for_writers_and_for_queries_that_have_begun() {
        let grants = Grants {
            total: 240,
            holders: 12,
            rest: 300,
            ..Grants::default()
        };
        assert_eq!(decide(&grants, 0, 20, false), Decision::Wait);
        assert_eq!(decide(&grants, 0, 20, true), Decision::Grant);
        assert_eq!(decide(&grants, 20, 40, false), Decision::Grant);
    }

    #[test]
    fn last_session_that_could_return_memory_does_not_wait() {
        for (of_waiters, decision) in [(0, Decision::Wait), (300, Decision::Refuse)] {
            let grants = Grants {
                total: 500,
                of_waiters,
                rest: 200,
                ..Grants::default()
            };
            assert_eq!(decide(&grants, 200, 300, false), decision);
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
