//! The transaction state of a connection. No I/O.
//!
//! It follows from the requests of this crate, not from the caller's SQL. If the caller sends BEGIN
//! as SQL, losses are reported as for single statements. The session knows of both kinds, so no
//! statement of a lost transaction runs on the next session.

use dqlite_proto::outcome::{self, Effect, RequestContext, SessionAfter};
use dqlite_proto::{FailureKind, Outcome, Retry, TransactionStatus};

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
    /// The server has not said whether the last statement has rolled it back. The next statement
    /// checks that first.
    MaybeRolledBack,
    /// The server has rolled the transaction back. The caller must still end the transaction.
    Aborted,
    /// The transaction must be rolled back before the next statement.
    MustRollBack,
    /// The caller has dropped the transaction. A ROLLBACK precedes the next statement.
    Dropped,
}

impl TransactionState {
    /// Returns an error if the transaction cannot continue.
    pub(crate) fn check(self) -> Result<()> {
        match self {
            Self::MustRollBack => {
                let text = "the transaction cannot continue after an earlier error; roll it back";
                Err(Error::usage(text).with_outcome(Outcome::NotSent, Retry::Transaction))
            }
            Self::Aborted => {
                let text = "an earlier error has rolled back the transaction; nothing of it was \
                            committed";
                Err(Error::new(ErrorKind::Rejected, text).with_outcome(Outcome::Refused, Retry::No))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the next statement belongs to a transaction.
    pub(crate) const fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::MaybeRolledBack)
    }

    /// The state if the call is dropped, or times out, while its statement runs.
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

    /// The state after a failed statement. `reported` came with the server's last failure.
    pub(crate) fn after(self, error: &Error, reported: Option<TransactionStatus>) -> Self {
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

        let call = RequestContext {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        };
        match (outcome::of_failure(failure, call).after, reported) {
            // The errors of this state give no advice to run the transaction again.
            _ if failure.kind() == FailureKind::Killed => Self::Aborted,
            (SessionAfter::Lost, _) | (SessionAfter::TransactionUnknown, None) => {
                Self::MustRollBack
            }
            (SessionAfter::Ok, None) => Self::MaybeRolledBack,
            (_, Some(TransactionStatus::Open)) => Self::Open,
            (_, Some(TransactionStatus::Idle | TransactionStatus::Aborted)) => Self::Aborted,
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

/// Returns true if a failed ROLLBACK means that no transaction is open.
pub(crate) fn is_rolled_back(error: &Error) -> bool {
    error.failure_kind() == Some(FailureKind::Sql)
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
        let call = RequestContext {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        };
        let verdict = outcome::of_failure(&failure, call);
        Error::rejected("h:1", failure, verdict, call)
    }

    #[test]
    fn errors_update_transaction_state() {
        use TransactionState::{Aborted, MaybeRolledBack, MustRollBack, Open};
        for (code, reported, state) in [
            (Code::CONSTRAINT_UNIQUE, None, MaybeRolledBack),
            (Code::ERROR, None, MaybeRolledBack),
            (Code::FULL, None, MustRollBack),
            (Code::BUSY_STALE, None, MustRollBack),
            (Code::FULL, Some(TransactionStatus::Open), Open),
            (Code::FULL, Some(TransactionStatus::Idle), Aborted),
            (Code::ERROR, Some(TransactionStatus::Aborted), Aborted),
            (
                Code::NOT_LEADER,
                Some(TransactionStatus::Open),
                MustRollBack,
            ),
        ] {
            let (error, none) = (failed(code, "failed"), TransactionState::None);
            assert_eq!(Open.after(&error, reported), state, "{code}, {reported:?}");
            assert_eq!(none.after(&error, reported), none);
        }
    }

    #[test]
    fn unsent_statement_keeps_transaction_state() {
        assert_eq!(
            TransactionState::Open.after(&Error::usage("two parameters"), None),
            TransactionState::Open
        );
        assert!(TransactionState::MustRollBack.check().is_err());
        assert!(TransactionState::Open.check().is_ok());
    }
}
