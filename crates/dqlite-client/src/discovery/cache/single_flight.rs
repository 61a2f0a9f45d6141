//! One search over all servers at a time, shared by the clones of a configuration.
//!
//! ```text
//!   leader known            ──► each caller asks it alone
//!   no leader, or no answer ──► start_or_join_search ──► Ok(SearchPermit): ask all servers
//!                                                   └─► Err(search): another caller does;
//!                                                       wait for its end, then start again
//! ```
//!
//! A waiting caller keeps its own deadline and can report the failures of the running search. If
//! the searching caller gives up, the next one continues the search.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};
use std::thread::{self, Thread, ThreadId};

use super::LeaderCache;
use crate::address::Address;
use crate::discovery::search::Search;

/// A search that several callers can inspect.
pub(crate) type SharedSearch = Arc<Mutex<Search>>;

/// The running search and the wakers of the callers that wait for its end.
#[derive(Debug, Default)]
pub(crate) struct SearchSlot(Mutex<SlotState>);

#[derive(Debug, Default)]
struct SlotState {
    running: Option<SharedSearch>,
    /// The thread that has started the latest search.
    starter: Option<ThreadId>,
    waiters: Vec<Waker>,
}

/// The permit to ask all servers. Dropping it ends the search for the callers that wait.
#[derive(Debug)]
pub(crate) struct SearchPermit {
    leader_cache: Arc<LeaderCache>,
    search: SharedSearch,
}

impl LeaderCache {
    /// Starts the search over all servers, or returns the running one.
    pub(crate) fn start_or_join_search(
        self: &Arc<Self>,
        search: &SharedSearch,
    ) -> Result<SearchPermit, SharedSearch> {
        let mut state = self.search_slot.state();
        if let Some(running) = &state.running {
            return Err(Arc::clone(running));
        }
        state.running = Some(Arc::clone(search));
        state.starter = Some(thread::current().id());
        Ok(SearchPermit {
            leader_cache: Arc::clone(self),
            search: Arc::clone(search),
        })
    }

    /// Returns true if a search is running that the current thread has started.
    pub(crate) fn is_searched_by_this_thread(&self) -> bool {
        let state = self.search_slot.state();
        state.running.is_some() && state.starter == Some(thread::current().id())
    }

    /// A server has confirmed that it leads. This ends the search for all callers, before the
    /// server has opened the database for the first one.
    pub(crate) fn found(&self, leader: &Address) {
        self.set_leader(leader);
        self.search_slot.end_search(|_| true);
    }

    /// Returns `Ready` when that search has ended; the waker is called then.
    pub(crate) fn poll_search_end(&self, search: &SharedSearch, waker: &Waker) -> Poll<()> {
        let mut state = self.search_slot.state();
        let runs = |running: &SharedSearch| Arc::ptr_eq(running, search);
        if !state.running.as_ref().is_some_and(runs) {
            return Poll::Ready(());
        }
        if !state.waiters.iter().any(|state| state.will_wake(waker)) {
            state.waiters.push(waker.clone());
        }
        Poll::Pending
    }
}

impl SearchSlot {
    /// Ends the running search if `is_one` accepts it, and wakes the waiting callers.
    fn end_search(&self, is_one: impl FnOnce(&SharedSearch) -> bool) {
        let waiters = {
            let mut state = self.state();
            if !state.running.as_ref().is_some_and(is_one) {
                return;
            }
            state.running = None;
            std::mem::take(&mut state.waiters)
        };
        waiters.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SearchPermit {
    fn drop(&mut self) {
        let Self {
            leader_cache,
            search,
        } = self;
        leader_cache
            .search_slot
            .end_search(|running| Arc::ptr_eq(running, search));
    }
}

/// Locks a search.
pub(crate) fn lock(search: &SharedSearch) -> MutexGuard<'_, Search> {
    search.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes a parked thread.
pub(crate) struct Unpark(Thread);

impl Unpark {
    /// A waker for the current thread.
    pub(crate) fn waker() -> Waker {
        Arc::new(Self(thread::current())).into()
    }
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::discovery::search::Bounds;

    fn search() -> SharedSearch {
        let now = Instant::now();
        let bounds = Bounds::until(None, 1);
        Arc::new(Mutex::new(Search::new(None, &[], &[], bounds, now)))
    }

    #[test]
    fn next_caller_takes_over_search() {
        let leader_cache = Arc::new(LeaderCache::default());
        let (first, second) = (search(), search());
        let permit = leader_cache.start_or_join_search(&first).unwrap();
        let running = leader_cache.start_or_join_search(&second).unwrap_err();
        assert!(Arc::ptr_eq(&running, &first));
        let waker = Unpark::waker();
        for _ in 0..100 {
            assert!(leader_cache.poll_search_end(&running, &waker).is_pending());
        }
        assert_eq!(leader_cache.search_slot.state().waiters.len(), 1);
        drop(permit);
        // The waker was called before `park`, so `park` returns at once.
        thread::park();
        assert!(leader_cache.poll_search_end(&running, &waker).is_ready());
        let permit = leader_cache.start_or_join_search(&second).unwrap();
        assert!(
            leader_cache.poll_search_end(&running, &waker).is_ready(),
            "another flight"
        );
        drop(permit);
    }
}
