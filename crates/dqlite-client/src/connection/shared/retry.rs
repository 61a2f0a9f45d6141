//! Transactions with automatic retries.

use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use dqlite_proto::{Outcome, Retry};

use super::ConnectionCore;
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::consistency::Consistency;
use crate::error::{Error, Result};
use crate::statement::params::Params;
use crate::statement::transaction_state::Behavior;
use crate::transaction::idempotency_token::{self, Finding, Token};
use crate::transaction::retry_policy::{AttemptError, Policy, RetryState};

/// The attempts to run one transaction.
pub(crate) struct TransactionAttempts<'t, T> {
    policy: Policy,
    token: Option<&'t Token>,
    retry_state: RetryState,
    /// The return value of an attempt whose COMMIT got no reply.
    in_doubt: Option<T>,
}

impl<'t, T> TransactionAttempts<'t, T> {
    /// Creates the state before the first attempt.
    pub(crate) fn new(policy: &Policy, token: Option<&'t Token>) -> Result<Self> {
        if token.is_some_and(|token| !token.is_valid()) {
            return Err(Error::usage("a token has between 1 and 1024 bytes"));
        }
        // Only a token can show whether an earlier attempt took effect.
        let policy = Policy {
            has_token: token.is_some(),
            ..*policy
        };
        Ok(Self::with(&policy, token))
    }

    fn with(policy: &Policy, token: Option<&'t Token>) -> Self {
        Self {
            policy: *policy,
            token,
            retry_state: RetryState::new(policy, clock::now(), fastrand::u64(..)),
            in_doubt: None,
        }
    }
}

impl<T> TransactionAttempts<'_, T> {
    /// The deadline of all attempts.
    pub(crate) const fn deadline(&self) -> Instant {
        self.retry_state.deadline()
    }

    /// The error after the last attempt. If an earlier COMMIT got no reply, the transaction may
    /// have taken effect.
    fn last(&self, error: Error, failure: AttemptError) -> Error {
        if self.in_doubt.is_some() && !failure.commit {
            Error::commit_in_doubt().with_source(error)
        } else {
            error
        }
    }
}

/// Applies one deadline to all calls until it is dropped.
pub(crate) struct DeadlineGuard<'b, D: Driver>(pub(super) &'b mut ConnectionCore<D>);

impl<D: Driver> Deref for DeadlineGuard<'_, D> {
    type Target = ConnectionCore<D>;

    fn deref(&self) -> &ConnectionCore<D> {
        self.0
    }
}

impl<D: Driver> DerefMut for DeadlineGuard<'_, D> {
    fn deref_mut(&mut self) -> &mut ConnectionCore<D> {
        self.0
    }
}

impl<D: Driver> Drop for DeadlineGuard<'_, D> {
    fn drop(&mut self) {
        self.0.clear_deadline();
    }
}

impl<D: Driver> ConnectionCore<D> {
    /// Applies one deadline to all calls until [`clear_deadline`](Self::clear_deadline).
    pub(crate) const fn set_deadline(&mut self, deadline: Instant) {
        self.limit = Some(deadline);
    }

    /// Ends the calls that have one deadline. Rolls back what a dropped call has left.
    pub(crate) fn clear_deadline(&mut self) {
        (self.limit, self.rolls_back_if_dropped) = (None, false);
        self.send_rollback();
    }

    /// Applies the deadline of `attempts` to all calls.
    pub(crate) fn with_deadline<T>(
        &mut self,
        attempts: &TransactionAttempts<'_, T>,
    ) -> DeadlineGuard<'_, D> {
        self.limit = Some(attempts.retry_state.deadline());
        DeadlineGuard(self)
    }

    /// Starts the next attempt. Returns a value if an earlier attempt has taken effect.
    pub(crate) async fn begin_attempt<T>(
        &mut self,
        attempts: &mut TransactionAttempts<'_, T>,
    ) -> Result<Option<T>> {
        loop {
            let begun = self.try_begin(&attempts.policy, attempts.token).await;
            self.rolls_back_if_dropped = false;
            match begun {
                Ok(false) => return Ok(None),
                Ok(true) => {
                    self.schedule_rollback(0);
                    let value = attempts.in_doubt.take();
                    return value.map(Some).ok_or_else(Error::already_applied);
                }
                Err((failure, error)) => match attempts.retry_state.after(failure, clock::now()) {
                    Some(pause) => D::sleep(pause).await,
                    None => return Err(attempts.last(error, failure)),
                },
            }
        }
    }

    /// Begins a transaction and inserts the token. Returns true if the token exists already.
    async fn try_begin(
        &mut self,
        policy: &Policy,
        token: Option<&Token>,
    ) -> Result<bool, (AttemptError, Error)> {
        // A session with an unanswered COMMIT is not used again.
        if self.is_lost() || !self.driver.session().is_idle() {
            let connected = self.resume().await;
            connected.map_err(|error| (AttemptError::of(&error), error))?;
        }
        let begun = self.begin_with(policy.begin()).await;
        begun.map_err(|error| (AttemptError::of(&error), error))?;
        self.rolls_back_if_dropped = true;
        match self.insert_token(token).await {
            Ok(applied) => Ok(applied),
            Err(error) => Err((self.undo(self.transaction.last_error).await, error)),
        }
    }

    /// Ends an attempt with the result of the caller's function. Returns `None` if another attempt
    /// follows.
    pub(crate) async fn end_attempt<T, E: From<Error>>(
        &mut self,
        attempts: &mut TransactionAttempts<'_, T>,
        result: Result<T, E>,
    ) -> Option<Result<T, E>> {
        self.rolls_back_if_dropped = true;
        let (failure, error) = match result {
            Err(error) => (self.undo(self.transaction.last_error).await, error),
            Ok(value) => match self.commit().await {
                Ok(()) => return Some(Ok(value)),
                Err(error) => {
                    let mut failure = AttemptError::of(&error);
                    if failure.commit {
                        self.schedule_rollback(0);
                        attempts.in_doubt = Some(value);
                    } else {
                        failure = self.undo(Some((failure.outcome, failure.retry))).await;
                    }
                    (failure, error.into())
                }
            },
        };

        self.rolls_back_if_dropped = false;
        attempts.policy.is_concurrent = false;
        // A transaction that begins on the near node could have the same conflict in each move.
        if self.config.consistency() == Consistency::Fresh {
            attempts.policy.behavior = Behavior::Immediate;
        }
        // The token was new, so no earlier attempt took effect. But an error that allows another
        // attempt may mean that this leader was replaced, and knows only old tokens.
        attempts
            .in_doubt
            .take_if(|_| !failure.commit && failure.retry == Retry::No);

        if let Some(pause) = attempts.retry_state.after(failure, clock::now()) {
            D::sleep(pause).await;
            return None;
        }
        if attempts.in_doubt.is_some() && !failure.commit {
            return Some(Err(Error::commit_in_doubt().into()));
        }
        Some(Err(error))
    }

    /// Rolls back a failed attempt and returns the reason of the failure.
    async fn undo(&mut self, last_error: Option<(Outcome, Retry)>) -> AttemptError {
        let last_error = last_error.filter(|_| !self.has_killed_transaction());
        let (outcome, retry) = last_error.unwrap_or((Outcome::Refused, Retry::No));
        if self.rollback().await.is_err() {
            // The next attempt uses a new session. The server rolls back when this one ends.
            self.driver.session_mut().lose();
        }
        AttemptError {
            outcome,
            retry,
            commit: false,
        }
    }

    /// Inserts the token. Returns true if it exists already.
    async fn insert_token(&mut self, token: Option<&Token>) -> Result<bool> {
        let Some(token) = token else {
            return Ok(false);
        };

        let inserted = self
            .execute(idempotency_token::INSERT, (token.as_bytes(),))
            .await;
        let finding = match &inserted {
            Ok(()) => return self.prune().await.map(|()| false),
            Err(error) => error.failure().map_or(Finding::Other, Finding::of),
        };

        match finding {
            Finding::Applied => Ok(true),
            Finding::NoTable => {
                self.execute(idempotency_token::CREATE, ()).await?;
                self.execute(idempotency_token::INSERT, (token.as_bytes(),))
                    .await?;
                Ok(false)
            }
            Finding::Other => inserted.map(|()| false),
        }
    }

    async fn prune(&mut self) -> Result<()> {
        if fastrand::u32(0..idempotency_token::PRUNED_EVERY) > 0 {
            return Ok(());
        }
        let params = (
            idempotency_token::RETENTION.as_secs(),
            idempotency_token::PRUNED_MAX,
        );
        self.execute(idempotency_token::FORGET, params).await
    }

    async fn execute(&mut self, sql: &str, params: impl Params) -> Result<()> {
        let plan = self.plan(sql, params)?;
        self.run(plan).await.map(drop)
    }

    /// Removes tokens that are older than `older_than`.
    pub(crate) async fn forget_tokens(&mut self, older_than: Duration) -> Result<u64> {
        let params = (older_than.as_secs(), -1);
        let plan = self.plan(idempotency_token::FORGET, params)?;
        match self.run(plan).await {
            Err(error) if error.is_no_table() => Ok(0),
            answer => Ok(answer?.done.rows_affected),
        }
    }
}
