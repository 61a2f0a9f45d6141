//! A circuit breaker for statements that seem to crash servers, shared by the connections of one
//! configuration.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use dqlite_client::internal::circuit_breaker::{Breaker, Fingerprint};
use pyo3::prelude::*;

use crate::errors;
use crate::statement::Statement;

/// The circuit breaker. While no crash is recorded it costs one atomic load.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    breaker: Mutex<Breaker>,
    any: AtomicBool,
}

impl CircuitBreaker {
    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an error if two sessions in a row have ended while this statement ran.
    pub(crate) fn check(&self, py: Python<'_>, statement: &Statement) -> PyResult<()> {
        let poison = self.any.load(Ordering::Acquire)
            && of(statement).is_some_and(|one| self.breaker().refuses(one, Instant::now()));
        if poison {
            return Err(errors::poison(py));
        }
        Ok(())
    }

    /// Records that a session, opened at `opened`, ended while a statement ran.
    pub(crate) fn record_crash(&self, statement: &Statement, opened: Instant) {
        if let Some(statement) = of(statement) {
            let mut breaker = self.breaker();
            breaker.died(statement, opened, Instant::now());
            self.any.store(true, Ordering::Release);
        }
    }

    /// Records that a statement was answered.
    pub(crate) fn record_success(&self, statement: &Statement) {
        if self.any.load(Ordering::Acquire)
            && let Some(statement) = of(statement)
        {
            let mut breaker = self.breaker();
            breaker.lived(statement);
            self.any.store(!breaker.is_empty(), Ordering::Release);
        }
    }

    /// Records that cancelled statements were answered.
    pub(crate) fn record_drained(&self, statements: CancelledStatements) {
        if self.any.load(Ordering::Acquire) {
            let mut breaker = self.breaker();
            for statement in statements.0 {
                breaker.lived(statement);
            }
            self.any.store(!breaker.is_empty(), Ordering::Release);
        }
    }
}

/// Statements that the server has received, and whose replies will be dropped.
#[derive(Debug, Default)]
pub(crate) struct CancelledStatements(HashSet<Fingerprint>);

impl CancelledStatements {
    pub(crate) fn add(&mut self, statement: &Statement) {
        self.0.extend(of(statement));
    }
}

/// The fingerprint of a statement; `None` for those that cannot crash a server.
fn of(statement: &Statement) -> Option<Fingerprint> {
    statement.fingerprint(statement.names.len())
}
