//! Limits the memory that the large requests of all connections take together.
//!
//! A request waits once, for all its bytes. Requests that each held a part could wait for each
//! other.
//!
//! A request keeps its bytes while it waits for the write lock of its database, which can take
//! long. So a database leaves room for the others, and a request that fits passes those that do
//! not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Each budget has this part of the memory limit. SQLite copies the parameters of a request, so
/// the requests take twice as much.
const LIMIT_PARTS: u64 = 16;

#[derive(Debug, Default)]
pub(crate) struct RequestBudgets {
    pub(crate) common: Arc<Budget>,
    /// The other requests may wait for the write lock, so its holder must not wait for them.
    pub(crate) of_lock_holders: Arc<Budget>,
    /// For the requests that arrive behind a running statement. Nobody waits for this one.
    pub(crate) read_ahead: Arc<Budget>,
}

#[derive(Debug, Default)]
pub(crate) struct Budget {
    state: Mutex<State>,
    changed: Condvar,
}

/// The requests have numbers, in the order of their arrival.
#[derive(Debug, Default)]
struct State {
    /// `None` is no limit.
    capacity: Option<u64>,
    waiters: BTreeMap<u64, Demand>,
    holders: BTreeMap<u64, Demand>,
    next_number: u64,
}

#[derive(Debug)]
struct Demand {
    bytes: u64,
    /// The database whose write lock the request may wait for.
    database: Option<Arc<str>>,
}

/// A place in the queue of a budget, and later a part of it. Dropping this frees either.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    number: u64,
}

impl RequestBudgets {
    pub(super) fn follow(&self, memory_limit: Option<u64>) {
        for budget in [&self.common, &self.of_lock_holders, &self.read_ahead] {
            budget.state.lock().capacity = memory_limit.map(|limit| limit / LIMIT_PARTS);
            budget.changed.notify_all();
        }
    }
}

impl Budget {
    /// Joins the queue. `database` is the one whose write lock the request may wait for.
    pub(crate) fn ask_for(self: &Arc<Self>, bytes: u64, database: Option<Arc<str>>) -> Share {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.waiters.insert(number, Demand { bytes, database });

        Share {
            budget: Arc::clone(self),
            number,
        }
    }
}

impl Share {
    /// Returns true if the share has its bytes. Otherwise it keeps its place, and the wait may
    /// have ended before the timeout.
    pub(crate) fn wait(&mut self, timeout: Duration) -> bool {
        let mut state = self.budget.state.lock();
        if state.holders.contains_key(&self.number) {
            return true;
        }

        let mut is_served = state.serve(self.number);
        if !is_served && !timeout.is_zero() {
            self.budget.changed.wait_for(&mut state, timeout);
            is_served = state.serve(self.number);
        }

        if is_served {
            self.budget.changed.notify_all();
        }
        is_served
    }

    /// Returns true if a request waits for the bytes of this share.
    pub(crate) fn is_awaited(&self) -> bool {
        let state = self.budget.state.lock();
        let Some(own) = state.holders.get(&self.number) else {
            return false;
        };
        state.waiters.values().any(|it| state.competes(it, own))
    }

    /// Returns true if other requests hold a part of the same budget.
    pub(crate) fn has_company(&self) -> bool {
        let state = self.budget.state.lock();
        state.holders.keys().any(|it| *it != self.number)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.waiters.remove(&self.number);
        state.holders.remove(&self.number);
        self.budget.changed.notify_all();
    }
}

impl Demand {
    fn has_database_of(&self, other: &Self) -> bool {
        self.database.is_some() && self.database == other.database
    }
}

impl State {
    /// Makes a waiter a holder, if it is its turn.
    fn serve(&mut self, number: u64) -> bool {
        if !self.has_turn(number) {
            return false;
        }

        let demand = self.waiters.remove(&number).expect("the share waits");
        self.holders.insert(number, demand);
        true
    }

    fn has_turn(&self, number: u64) -> bool {
        let demand = &self.waiters[&number];

        // A waiter may be passed while the requests before it are in its way. If only those that
        // have passed it are, no further one may. Small requests could starve it otherwise.
        let goes_first = |(&earlier, waiter): (&u64, &Demand)| {
            self.competes(waiter, demand) && self.fits(waiter, earlier)
        };
        self.fits(demand, self.next_number) && !self.waiters.range(..number).any(goes_first)
    }

    /// Returns true if there is room beside the holders with a number below `end`.
    fn fits(&self, demand: &Demand, end: u64) -> bool {
        let Some(capacity) = self.capacity else {
            return true;
        };

        // A request counts as half of the capacity at most. So one of any size can run, and leaves
        // room for other databases. But no second one of that size runs beside it.
        let half = capacity / 2;
        let (mut used, mut of_database, mut largest) = (0, 0, 0);
        for (_, holder) in self.holders.range(..end) {
            if holder.bytes > half && demand.bytes > half {
                return false;
            }

            let held = holder.bytes.min(half);
            used += held;
            if holder.has_database_of(demand) {
                of_database += held;
                largest = largest.max(held);
            }
        }

        let (bytes, free) = (demand.bytes.min(half), capacity.saturating_sub(used));
        if of_database == 0 {
            return bytes <= free;
        }

        // Beyond its largest request, a database takes less than it leaves to the others. It also
        // leaves twice this request, so that a smaller read of the same database still fits.
        (of_database - largest) + 3 * bytes <= free
    }

    /// A waiter whose database has a holder waits for that database, and not for the others.
    fn competes(&self, waiter: &Demand, other: &Demand) -> bool {
        waiter.has_database_of(other) || !self.holders.values().any(|it| it.has_database_of(waiter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budgets_of(bytes: u64) -> RequestBudgets {
        let budgets = RequestBudgets::default();
        budgets.follow(Some(bytes * LIMIT_PARTS));
        budgets
    }

    fn has_bytes(share: &mut Share) -> bool {
        share.wait(Duration::ZERO)
    }

    /// Asks for many shares of one size, and keeps also those that wait.
    fn crowd(budget: &Arc<Budget>, bytes: u64, database: &str) -> Vec<Share> {
        let ask = |_| budget.ask_for(bytes, Some(database.into()));
        let mut shares: Vec<Share> = (0..100).map(ask).collect();
        let served: Vec<bool> = shares.iter_mut().map(has_bytes).collect();
        assert!(served[0] && !served[99]);
        shares
    }

    #[test]
    fn small_requests_pass_a_large_one_and_do_not_starve_it() {
        let budget = budgets_of(100).common;
        let [mut first, mut second, mut large, mut small, mut late] =
            [30, 30, 50, 30, 5].map(|it| budget.ask_for(it, None));
        assert!(has_bytes(&mut first) && has_bytes(&mut second) && first.is_awaited());
        assert!(!has_bytes(&mut large) && has_bytes(&mut small));

        drop(first);
        assert!(!has_bytes(&mut large) && !has_bytes(&mut late));
        drop(small);
        assert!(has_bytes(&mut large) && has_bytes(&mut late) && late.has_company());
        drop((second, large));
        assert!(!late.is_awaited() && !late.has_company());
    }

    #[test]
    fn waiters_for_one_database_leave_room_for_others_and_for_smaller_requests() {
        for bytes in [12, 30, 100, 240, 330, 500, 5000] {
            let budget = budgets_of(1000).common;
            let _uploads = crowd(&budget, bytes, "a");
            let read_bytes = bytes.min(500) / 3;
            assert!(has_bytes(&mut budget.ask_for(read_bytes, Some("a".into()))));

            let mut other = budget.ask_for(500, Some("b".into()));
            assert!(has_bytes(&mut other) && !other.is_awaited());
        }
    }

    #[test]
    fn waiters_for_several_databases_leave_room() {
        let budget = budgets_of(1000).common;
        let _uploads = ["a", "b", "c"].map(|it| crowd(&budget, 30, it));
        assert!(has_bytes(&mut budget.ask_for(100, Some("d".into()))));
    }

    #[test]
    fn one_request_beyond_the_capacity_runs_at_a_time() {
        let budgets = budgets_of(100);
        let [mut first, mut small, mut second] =
            [500, 20, 500].map(|it| budgets.common.ask_for(it, None));
        assert!(has_bytes(&mut first) && has_bytes(&mut small) && !has_bytes(&mut second));

        budgets.follow(Some(2000 * LIMIT_PARTS));
        assert!(has_bytes(&mut second));
    }
}
