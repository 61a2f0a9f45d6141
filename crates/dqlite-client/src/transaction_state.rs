//! The transaction state of a connection. No I/O.
//!
//! It follows from the requests of this crate, not from the caller's SQL. If the caller sends BEGIN
//! as SQL, losses are reported as for single statements.

use std::time::{Duration, Instant};

use dqlite_proto::outcome::{self, After, Call, Effect};
use dqlite_proto::{FailureKind, Outcome, Retry};

use crate::backoff::Backoff;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};

/// The locking behavior of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Behavior {
    /// Takes the write lock with the first write.
    Deferred,
    /// Takes the write lock at once, so that later statements cannot fail because of it.
    #[default]
    Immediate,
    /// The same as Immediate on a dqlite server.
    Exclusive,
}

impl Behavior {
    pub(crate) const fn sql(self) -> &'static str {
        match self {
            Self::Deferred => "BEGIN DEFERRED",
            Self::Immediate => "BEGIN IMMEDIATE",
            Self::Exclusive => "BEGIN EXCLUSIVE",
        }
    }
}

/// The transaction of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TransactionState {
    /// No transaction of this crate is open.
    #[default]
    None,
    /// Open.
    Open,
    /// Open, but the last conflict may have rolled it back (`ON CONFLICT ROLLBACK`). Later
    /// statements then take effect on their own.
    MaybeRolledBack,
    /// Like `MaybeRolledBack`, and a write has succeeded since. It may have taken effect on its
    /// own.
    MaybeWroteOutside,
    /// It must be rolled back before the next statement.
    MustRollBack,
    /// The caller has dropped it. The next statement rolls it back first.
    Dropped,
}

impl TransactionState {
    /// Returns an error if the transaction cannot continue.
    pub(crate) fn check(self) -> Result<()> {
        if self == Self::MustRollBack {
            let text = "the transaction cannot continue after an earlier error; roll it back";
            return Err(Error::usage(text));
        }
        Ok(())
    }

    /// Returns true if the server may have ended the transaction.
    pub(crate) const fn may_be_rolled_back(self) -> bool {
        matches!(self, Self::MaybeRolledBack | Self::MaybeWroteOutside)
    }

    /// The state after a successful statement.
    pub(crate) const fn after_success(self, effect: Effect) -> Self {
        match (self, effect) {
            (Self::MaybeRolledBack, Effect::Write) => Self::MaybeWroteOutside,
            _ => self,
        }
    }

    /// Changes the error of a COMMIT if earlier writes took effect on their own.
    pub(crate) fn explain_commit_error(self, error: Error) -> Error {
        if self == Self::MaybeWroteOutside && is_rolled_back(&error) {
            return error.already_rolled_back();
        }
        error
    }

    /// The state if the call is dropped while its statement runs.
    pub(crate) const fn while_running(self) -> Self {
        match self {
            Self::None => Self::None,
            _ => Self::MustRollBack,
        }
    }

    /// The state after a read that was ended early.
    pub(crate) const fn after_part_of_read(self) -> Self {
        match self {
            Self::Open => Self::MaybeRolledBack,
            state => state,
        }
    }

    /// The state after a BEGIN. One without a reply may have begun a transaction.
    pub(crate) fn after_begin(error: Option<&Error>) -> Self {
        match error {
            None => Self::Open,
            Some(error) if error.failure().is_some() => Self::None,
            Some(error) if error.outcome() == Outcome::NotSent => Self::None,
            Some(_) => Self::Dropped,
        }
    }

    /// The state after a failed statement. `rolls_back` is true for statements with OR ROLLBACK.
    pub(crate) fn after(self, error: &Error, rolls_back: bool) -> Self {
        if self == Self::None {
            return self;
        }
        let Some(failure) = error.failure() else {
            // Errors without an address occur before anything is sent.
            return if error.address().is_none() {
                self
            } else {
                Self::MustRollBack
            };
        };
        let call = Call {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        };
        let verdict = outcome::of_failure(failure, call);
        if rolls_back || verdict.after != After::Ok {
            Self::MustRollBack
        } else if verdict.kind == FailureKind::Constraint && self == Self::Open {
            Self::MaybeRolledBack
        } else {
            self
        }
    }
}

/// SQL that creates a savepoint.
pub(crate) fn savepoint(number: u32) -> String {
    format!("SAVEPOINT dqlite_{number}")
}

/// SQL that releases a savepoint.
pub(crate) fn release(number: u32) -> String {
    format!("RELEASE dqlite_{number}")
}

/// SQL that undoes and removes a savepoint.
pub(crate) fn undo(number: u32) -> [String; 2] {
    [format!("ROLLBACK TO dqlite_{number}"), release(number)]
}

/// The error of a rollback if a conflict had ended the transaction and later writes took effect.
pub(crate) fn already_rolled_back() -> Error {
    let text = "a conflict had already rolled the transaction back, and later writes may have \
                taken effect on their own";
    Error::new(ErrorKind::Rejected, text).with_outcome(Outcome::Unknown, Retry::No)
}

/// The pauses between attempts to COMMIT while the database is locked.
pub(crate) fn commit_backoff() -> Backoff {
    Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
        fastrand::u64(..),
    )
}

/// Returns true if a failed ROLLBACK means that no transaction is open.
pub(crate) fn is_rolled_back(error: &Error) -> bool {
    error.failure_kind() == Some(FailureKind::Sql)
}

/// Returns true if the COMMIT can be sent again, because the transaction is still open.
pub(crate) fn must_retry_commit(error: &Error, deadline: Instant) -> bool {
    let busy = matches!(
        error.failure_kind(),
        Some(FailureKind::Busy | FailureKind::InProgress)
    );
    busy && error.kind() == ErrorKind::Rejected && clock::now() < deadline
}

#[cfg(test)]
mod tests {
    use dqlite_proto::{Code, Failure};

    use super::*;

    fn failed(code: Code, message: &str) -> Error {
        let failure = Failure {
            code,
            message: message.to_owned(),
        };
        let call = Call {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        };
        let verdict = outcome::of_failure(&failure, call);
        Error::rejected("h:1", failure, verdict, call)
    }

    #[test]
    fn errors_update_transaction_state() {
        let constraint = failed(Code::CONSTRAINT_UNIQUE, "UNIQUE constraint failed: t.id");
        assert_eq!(
            TransactionState::Open.after(&constraint, false),
            TransactionState::MaybeRolledBack
        );
        assert_eq!(
            TransactionState::Open.after(&constraint, true),
            TransactionState::MustRollBack
        );
        assert_eq!(
            TransactionState::Open.after(&failed(Code::ERROR, "no such table"), false),
            TransactionState::Open
        );
        assert_eq!(
            TransactionState::Open.after(&failed(Code::FULL, "full"), false),
            TransactionState::MustRollBack
        );
        assert_eq!(
            TransactionState::Open.after(&failed(Code::NOT_LEADER, "not leader"), false),
            TransactionState::MustRollBack
        );
        assert_eq!(
            TransactionState::None.after(&constraint, true),
            TransactionState::None
        );
        assert_eq!(
            TransactionState::MaybeWroteOutside.after(&constraint, false),
            TransactionState::MaybeWroteOutside
        );
        assert_eq!(
            TransactionState::MaybeRolledBack.after_success(Effect::Read),
            TransactionState::MaybeRolledBack
        );
        assert_eq!(
            TransactionState::MaybeRolledBack.after_success(Effect::Write),
            TransactionState::MaybeWroteOutside
        );
        assert_eq!(
            TransactionState::Open.after_success(Effect::Write),
            TransactionState::Open
        );
    }

    #[test]
    fn commit_after_rollback_reports_remaining_writes() {
        let none = || failed(Code::ERROR, "cannot commit - no transaction is active");
        for (state, outcome) in [
            (TransactionState::Open, Outcome::Refused),
            (TransactionState::MaybeRolledBack, Outcome::Refused),
            (TransactionState::MaybeWroteOutside, Outcome::Unknown),
        ] {
            let error = state.explain_commit_error(none());
            assert_eq!(error.outcome(), outcome, "{state:?}");
            assert!(!error.is_commit_ambiguous(), "no token can tell");
        }
        let busy = failed(Code::BUSY, "database is locked");
        assert_eq!(
            TransactionState::MaybeWroteOutside
                .explain_commit_error(busy)
                .outcome(),
            Outcome::Refused
        );
    }

    #[test]
    fn unsent_statement_keeps_transaction_state() {
        assert_eq!(
            TransactionState::Open.after(&Error::usage("two parameters"), false),
            TransactionState::Open
        );
        assert!(TransactionState::MustRollBack.check().is_err());
        assert!(TransactionState::Open.check().is_ok());
    }
}
