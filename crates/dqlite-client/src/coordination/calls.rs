//! PURE: what the state machine of a holder and its driver say to each other.

use std::time::Duration;

use dqlite_proto::Value;

/// What a holder is asked to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Wait for the lease or for a job, at most for this time.
    Acquire(Option<Duration>),
    /// Try one renewal.
    Renew,
    /// Find out without a write whether the lease is still held.
    Check,
    /// Release the lease, or put the job back without counting the attempt.
    Release,
    /// Like `Release`, for a clean-up whose error nobody sees. It gives up sooner.
    Abandon,
    /// End the attempt at the job.
    End(Ending),
    /// End the attempt, unless a completion that had an error took effect.
    Settle {
        /// As a write, the ending is ordered after that completion.
        ending: Ending,
        /// True if the outcome of that completion is unknown.
        is_in_doubt: bool,
    },
}

/// How the attempt at a job ends.
#[derive(Clone, Debug, PartialEq)]
pub enum Ending {
    /// The job is done, with this result.
    Completion(Value),
    /// The attempt has failed with this error.
    Failure(String),
    /// The job is a dead letter at once.
    Rejection(String),
}

/// What the driver does next, in a session with the leader that has no open transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Run a statement.
    Run(Statement),
    /// Wait for a commit that may change the result of the last statement, at most for this time.
    Wait(Duration),
    /// Sleep for at most this time.
    Pause(Duration),
    /// Return to the caller.
    Finish(Finish),
}

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// The call has succeeded. After a claim, the driver's last row ends with the payload.
    Done,
    /// The timeout of `Acquire` has passed.
    TimedOut,
    /// The row does not name this holder.
    Lost,
    /// `Settle` has found that the completion took effect.
    CompletedBefore,
    /// The call has ended with an error, or `Settle` could not find out.
    Unknown,
}

/// The kind of the error of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The table does not exist yet.
    NoTable,
    /// Another transaction has the write lock.
    Busy,
    /// The search for the leader has timed out.
    NoLeader,
    /// The statement had no effect, and may succeed in a new session.
    Transient,
    /// The statement may have taken effect.
    OutcomeUnknown,
    /// A repetition would fail, too.
    Permanent,
}

/// A statement with its parameters.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement {
    /// The text.
    pub sql: &'static str,
    /// The parameters.
    pub params: Vec<Value>,
    /// The number of leading columns that the holder reads, each as an integer or NULL.
    pub numbers: usize,
    /// Replaces the timeout of the connection.
    pub timeout: Option<Duration>,
}

impl Statement {
    pub(super) fn new(sql: &'static str, params: impl IntoIterator<Item = Value>) -> Self {
        Self {
            sql,
            params: params.into_iter().collect(),
            numbers: 0,
            timeout: None,
        }
    }

    pub(super) fn reading(self, numbers: usize) -> Action {
        Action::Run(Self { numbers, ..self })
    }

    pub(super) fn within(self, timeout: Option<Duration>) -> Action {
        Action::Run(Self { timeout, ..self })
    }
}
