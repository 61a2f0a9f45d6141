//! The Rust client's rules for retries: back-off, attempts of a transaction, idempotency tokens.

use std::time::{Duration, Instant};

use dqlite_client::internal::backoff;
use dqlite_client::token::{self, Finding};
use dqlite_client::transaction::retry_policy::{AttemptError, RetryState};
use dqlite_client::{Code, Failure, Outcome, Policy, Retry, Token};
use pyo3::prelude::*;

use crate::errors;
use crate::interpreter::wait::duration;
use crate::random::random;

/// Adds the classes, functions and statements to the module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Backoff>()?;
    module.add_class::<Retries>()?;
    module.add("TOKEN_CREATE", token::CREATE)?;
    module.add("TOKEN_INSERT", token::INSERT)?;
    module.add("TOKEN_FORGET", token::FORGET)?;
    module.add_function(wrap_pyfunction!(token_finding, module)?)?;
    module.add_function(wrap_pyfunction!(token_pruning, module)?)
}

/// A random number from 0 to 1.
pub(crate) fn random_fraction() -> f64 {
    f64::from(u16::try_from(random() >> 48).unwrap_or_default()) / f64::from(u16::MAX)
}

/// Pauses that double up to a maximum, in seconds.
#[pyclass(module = "dqlite._native")]
struct Backoff(backoff::Backoff);

#[pymethods]
impl Backoff {
    #[new]
    fn new(first: f64, longest: f64) -> Self {
        let (first, longest) = (duration(first), duration(longest));
        Self(backoff::Backoff::new(first, longest, random()))
    }

    fn pause(&mut self) -> f64 {
        self.0.next(Duration::MAX).as_secs_f64()
    }
}

/// The attempts of one transaction.
#[pyclass(module = "dqlite._native")]
struct Retries(RetryState);

#[pymethods]
impl Retries {
    #[new]
    fn new(py: Python<'_>, attempts: f64, timeout: f64, token: Option<&[u8]>) -> PyResult<Self> {
        if !(attempts >= 1.0 && timeout > 0.0) {
            let text =
                format!("attempts must be at least 1 and timeout positive: {attempts}, {timeout}");
            return Err(errors::programming(py, text));
        }
        if let Some(token) = token.filter(|token| !Token::from(*token).is_valid()) {
            let text = format!("a token has 1 to 1024 bytes, not {}", token.len());
            return Err(errors::programming(py, text));
        }

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is positive, and `math.inf` saturates"
        )]
        let mut policy = Policy::default().with_attempts(attempts as u32);
        policy.timeout = duration(timeout);
        policy.has_token = token.is_some();
        Ok(Self(RetryState::new(&policy, Instant::now(), random())))
    }

    /// Takes the attributes of an exception. Without an outcome, the worst one is assumed.
    fn pause_after(&mut self, outcome: Option<&str>, retry: &str, commit: bool) -> Option<f64> {
        let failure = AttemptError {
            outcome: [Outcome::NotSent, Outcome::Refused]
                .into_iter()
                .find(|one| Some(errors::outcome_word(*one)) == outcome)
                .unwrap_or(Outcome::Unknown),
            retry: [Retry::Here, Retry::Elsewhere, Retry::Transaction]
                .into_iter()
                .find(|one| errors::retry_word(*one) == retry)
                .unwrap_or(Retry::No),
            commit,
        };
        let pause = self.0.after(failure, Instant::now())?;
        Some(pause.as_secs_f64())
    }
}

/// Returns the reason why a statement on the table of tokens has failed.
#[pyfunction]
fn token_finding(code: Option<u64>, message: String) -> &'static str {
    let failure = code.map(Code).map(|code| Failure { code, message });
    match failure.as_ref().map_or(Finding::Other, Finding::of) {
        Finding::Applied => "applied",
        Finding::NoTable => "no_table",
        Finding::Other => "other",
    }
}

/// Returns the parameters of `TOKEN_FORGET` if this transaction is one that removes old tokens.
#[pyfunction]
fn token_pruning() -> Option<(u64, u32)> {
    let prunes = random().is_multiple_of(token::PRUNED_EVERY.into());
    prunes.then_some((token::RETENTION.as_secs(), token::PRUNED_MAX))
}
