//! Why a transaction was rolled back, and what its later statements are told. PURE.
//!
//! The program must get the failure once with its code, which tells it whether to run the
//! transaction again. It has not got the failure if its client has sent the failed request unasked.
//! A client prepares a statement in front of its text, for example, and drops that reply.
//!
//! Later refusals only quote the failure. Its code would mislead: a client takes a violated
//! constraint for a fault of the refused statement, and an interrupt for the end of its session.

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure};

use super::failures::{failure, refused};

/// A trigger can raise a long text, and each of many pipelined statements would repeat it.
const MAX_QUOTED_CHARS: usize = 500;

pub(super) struct Abort {
    cause: Failure,
    reported: Reported,
}

/// Which reply has carried the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reported {
    /// None. The client takes the transaction for open.
    Never,
    /// That of a PREPARE. The client knows of the rollback, but its program may not.
    ToPrepare,
    /// That of a statement.
    ToStatement,
}

impl Abort {
    pub(super) const fn new(cause: Failure, reported: Reported) -> Self {
        Self { cause, reported }
    }

    pub(super) const fn set_reported(&mut self, reported: Reported) {
        self.reported = reported;
    }

    /// Returns true if the program has got the cause.
    pub(super) fn is_known(&self) -> bool {
        self.reported == Reported::ToStatement
    }

    /// Returns true for a statement that ends the transaction, and for an empty text.
    pub(super) fn admits(&self, sql: &str) -> bool {
        match sql::statements(sql).next().map(|first| first.kind) {
            None | Some(StatementKind::Commit | StatementKind::Rollback) => true,
            // A client that has noticed the rollback need not send ROLLBACK. Any other one would
            // commit the rest of its transaction in the new one.
            Some(StatementKind::Begin) => self.reported != Reported::Never,
            Some(_) => false,
        }
    }

    /// The failure of a statement that is not admitted.
    pub(super) fn refusal(&self) -> Failure {
        if !self.is_known() {
            return self.cause.clone();
        }
        refused(format!("{}; end it with ROLLBACK", self.explanation()))
    }

    /// The failure of the COMMIT.
    pub(super) fn failed_commit(&self) -> Failure {
        if !self.is_known() {
            return self.cause.clone();
        }

        // Clients recognize SQLite's text.
        let text = "cannot commit - no transaction is active";
        failure(Code::ERROR, format!("{text}; {}", self.explanation()))
    }

    fn explanation(&self) -> String {
        let Failure { code, message } = &self.cause;
        let start: String = message.chars().take(MAX_QUOTED_CHARS).collect();
        let rest = if start.len() < message.len() {
            "..."
        } else {
            ""
        };
        format!("an earlier error has rolled back the transaction: {start}{rest} ({code})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begin_is_refused_while_the_client_takes_the_transaction_for_open() {
        for (reported, is_admitted) in [
            (Reported::Never, false),
            (Reported::ToPrepare, true),
            (Reported::ToStatement, true),
        ] {
            let abort = Abort::new(failure(Code::BUSY_SNAPSHOT, "conflict"), reported);
            assert_eq!(abort.admits("BEGIN"), is_admitted);
        }
    }

    #[test]
    fn quoted_failure_is_short_and_ends_no_session() {
        for cause in [
            Failure::ending_session("broken"),
            failure(Code::CONSTRAINT, "é".repeat(100_000)),
        ] {
            let abort = Abort::new(cause, Reported::ToStatement);
            for failure in [abort.refusal(), abort.failed_commit()] {
                assert!(failure.message.len() < 2_000 && !failure.has_ended_session());
            }
        }
    }
}
