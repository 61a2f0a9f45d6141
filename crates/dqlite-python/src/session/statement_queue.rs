//! The tasks that wait for a statement lock, in the order in which they called.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::PyTraverseError;
use pyo3::gc::PyVisit;
use pyo3::prelude::*;

use crate::gil::once::intern;

/// The queues of one connection: tasks inside its transaction block have one of their own.
#[derive(Default)]
pub(crate) struct StatementQueue {
    outside: Mutex<Turn>,
    inside: Mutex<Turn>,
}

#[derive(Default)]
struct Turn {
    is_taken: bool,
    waiting: VecDeque<Py<PyAny>>,
}

impl StatementQueue {
    fn turn(&self, inside: bool) -> MutexGuard<'_, Turn> {
        let turn = if inside { &self.inside } else { &self.outside };
        turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the lock if it is free.
    pub(crate) fn take(&self, inside: bool) -> bool {
        !std::mem::replace(&mut self.turn(inside).is_taken, true)
    }

    /// Adds a future. It is resolved when its owner holds the lock.
    pub(crate) fn push(&self, inside: bool, future: Py<PyAny>) {
        self.turn(inside).waiting.push_back(future);
    }

    /// Passes the lock to the next task that still waits.
    pub(crate) fn release(&self, py: Python<'_>, inside: bool) {
        loop {
            let next = {
                let mut turn = self.turn(inside);
                let next = turn.waiting.pop_front();
                if next.is_none() {
                    turn.is_taken = false;
                }
                next
            };
            let Some(future) = next else { return };

            // The future of a cancelled task stays in the queue, and is skipped here.
            let future = future.bind(py);
            let done = future.call_method0(intern!(py, "done"));
            let waits = done.and_then(|done| Ok(!done.is_truthy()?));
            if matches!(waits, Ok(true))
                && future
                    .call_method1(intern!(py, "set_result"), (py.None(),))
                    .is_ok()
            {
                return;
            }
        }
    }

    /// Visits the waiting futures for the garbage collector.
    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        for turn in [&self.outside, &self.inside] {
            let Ok(turn) = turn.try_lock() else { continue };
            for future in &turn.waiting {
                visit.call(future)?;
            }
        }
        Ok(())
    }

    /// Drops the waiting futures.
    pub(crate) fn clear(&self) {
        for inside in [false, true] {
            let waiting = std::mem::take(&mut self.turn(inside).waiting);
            drop(waiting);
        }
    }
}

/// The lock while a statement holds it. It is released when the statement succeeds.
pub(crate) struct StatementLockGuard {
    queue: Arc<StatementQueue>,
    inside: bool,
}

impl StatementLockGuard {
    /// Creates the guard for a lock that was taken.
    pub(crate) const fn new(queue: Arc<StatementQueue>, inside: bool) -> Self {
        Self { queue, inside }
    }

    /// Releases the lock.
    pub(crate) fn release(self, py: Python<'_>) {
        self.queue.release(py, self.inside);
    }
}
