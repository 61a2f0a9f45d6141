//! Sorts the errors of the client into those that the state machine knows.

use dqlite_proto::{FailureKind, Outcome, Retry};

use crate::coordination::calls::Trouble;
use crate::error::{Error, ErrorKind};

pub(super) fn trouble(error: &Error) -> Trouble {
    use ErrorKind::{Connect, Lost, NoLeader, Poison, Timeout};
    match error.kind() {
        _ if let Some(it) = error
            .failure()
            .and_then(|it| Trouble::of_schema(&it.message)) =>
        {
            it
        }
        _ if error.outcome() == Outcome::Unknown => Trouble::OutcomeUnknown,
        _ if error.failure_kind() == Some(FailureKind::Busy) => Trouble::Busy,
        NoLeader => Trouble::NoLeader,
        Timeout if error.outcome() == Outcome::Refused => Trouble::Busy,
        Connect | Lost | Poison | Timeout => Trouble::Transient,
        _ if error.retry() == Retry::No => Trouble::Permanent,
        _ => Trouble::Transient,
    }
}

/// Returns true if a statement may succeed later, or on another node.
pub(super) fn is_transient(error: &Error) -> bool {
    !trouble(error).is_lasting()
}
