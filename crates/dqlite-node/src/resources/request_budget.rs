//! Limits the memory that the large requests of all connections take together.
//!
//! A request waits once, for all its bytes, and in the order of arrival. Requests that each held a
//! part could wait for each other.

use std::collections::VecDeque;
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

#[derive(Debug, Default)]
struct State {
    /// `None` is no limit.
    capacity: Option<u64>,
    used: u64,
    /// The numbers of the waiting shares.
    queue: VecDeque<u64>,
    next_number: u64,
}

/// A place in the queue of a budget, and later a part of it. Dropping this frees either.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Waiting { number: u64, bytes: u64 },
    Holding { bytes: u64 },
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
    /// Joins the queue.
    pub(crate) fn ask_for(self: &Arc<Self>, bytes: u64) -> Share {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.queue.push_back(number);

        Share {
            budget: Arc::clone(self),
            stage: Stage::Waiting { number, bytes },
        }
    }
}

impl Share {
    /// Returns true if the share has its bytes. Otherwise it keeps its place, and the wait may
    /// have ended before the timeout.
    pub(crate) fn wait(&mut self, timeout: Duration) -> bool {
        let Stage::Waiting { number, bytes } = self.stage else {
            return true;
        };

        let mut state = self.budget.state.lock();
        let mut taken = state.take(number, bytes);
        if taken.is_none() && !timeout.is_zero() {
            self.budget.changed.wait_for(&mut state, timeout);
            taken = state.take(number, bytes);
        }

        if let Some(bytes) = taken {
            self.stage = Stage::Holding { bytes };
            self.budget.changed.notify_all();
        }
        taken.is_some()
    }

    /// Returns true if a request waits for the budget of this share.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.budget.state.lock().queue.is_empty()
    }

    /// Returns true if other requests hold a part of the same budget.
    pub(crate) fn has_company(&self) -> bool {
        let own = match self.stage {
            Stage::Waiting { .. } => 0,
            Stage::Holding { bytes } => bytes,
        };
        self.budget.state.lock().used > own
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        match self.stage {
            Stage::Waiting { number, .. } => state.queue.retain(|it| *it != number),
            Stage::Holding { bytes } => state.used -= bytes,
        }
        self.budget.changed.notify_all();
    }
}

impl State {
    /// Serves the first in the queue if there is room, and returns the bytes that count for it.
    fn take(&mut self, number: u64, bytes: u64) -> Option<u64> {
        // So a request beyond the capacity runs too, but beside no second one of its size.
        let capacity = self.capacity.unwrap_or(u64::MAX);
        let bytes = bytes.min(capacity / 4 * 3);
        if self.queue.front() != Some(&number) || self.used + bytes > capacity {
            return None;
        }

        self.queue.pop_front();
        self.used += bytes;
        Some(bytes)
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

    #[test]
    fn requests_are_served_in_order_and_leave_nothing_behind() {
        let budget = budgets_of(100).common;
        let [mut first, mut large, mut small] = [60, 60, 10].map(|it| budget.ask_for(it));
        assert!(has_bytes(&mut first) && first.is_awaited());
        assert!(!has_bytes(&mut large) && !has_bytes(&mut small));

        drop(large);
        assert!(has_bytes(&mut small) && small.has_company());
        drop(first);
        assert!(!small.is_awaited() && !small.has_company());
    }

    #[test]
    fn one_request_beyond_the_capacity_runs_at_a_time() {
        let budgets = budgets_of(100);
        let [mut first, mut small, mut second] =
            [500, 20, 500].map(|it| budgets.common.ask_for(it));
        assert!(has_bytes(&mut first) && has_bytes(&mut small) && !has_bytes(&mut second));

        budgets.follow(Some(1000 * LIMIT_PARTS));
        assert!(has_bytes(&mut second));
    }
}
