//! PURE: what the state machine of a holder and its driver say to each other.

use std::borrow::Cow;
use std::time::Duration;

use dqlite_proto::Value;

/// The start of SQLite's error for a column that exists already.
pub const DUPLICATE_COLUMN: &str = "duplicate column name";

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
    /// The job waits again for this time, and the attempt does not count.
    Release(Duration),
    /// The worker was cancelled or stopped. This is a release at first, and later a failure with
    /// this error, because the worker's own timeout looks the same.
    Interruption(String),
}

/// What the driver does next, in a session with the leader that has no open transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Run a statement.
    Run(Statement),
    /// Run these statements in one transaction. Each can be repeated, but a repeated `ADD COLUMN`
    /// fails with [`DUPLICATE_COLUMN`], which the driver ignores.
    Migrate(&'static [&'static str]),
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
    /// The table of jobs does not exist yet.
    NoJobs,
    /// Another table is missing, or a stored table needs its migration.
    OldSchema,
    /// The wait for the write lock has timed out.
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

impl Trouble {
    /// Recognizes SQLite's errors for a missing part of the schema.
    pub fn of_schema(message: &str) -> Option<Self> {
        let starts = [
            "no such table",
            "no such column",
            "no such index",
            "table _dqlite_jobs has no",
            "table _dqlite_schedules has no",
        ];
        match message {
            "no such table: _dqlite_jobs" => Some(Self::NoJobs),
            _ => (starts.iter().any(|it| message.starts_with(it))).then_some(Self::OldSchema),
        }
    }

    /// Returns true for the results of [`Self::of_schema`].
    pub const fn is_of_schema(self) -> bool {
        matches!(self, Self::NoJobs | Self::OldSchema)
    }

    /// Returns true if neither a pause nor a new session helps.
    pub const fn is_lasting(self) -> bool {
        self.is_of_schema() || matches!(self, Self::Permanent)
    }
}

/// A statement with its parameters.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement {
    /// The text.
    pub sql: Cow<'static, str>,
    /// The parameters.
    pub params: Vec<Value>,
    /// The number of leading columns that the holder reads.
    pub columns: usize,
    /// Replaces the timeout of the connection.
    pub timeout: Option<Duration>,
}

impl Statement {
    pub(super) fn new(sql: &'static str, params: impl IntoIterator<Item = Value>) -> Self {
        Self {
            sql: sql.into(),
            params: params.into_iter().collect(),
            columns: 0,
            timeout: None,
        }
    }

    /// Marks a statement that ends the hold of this other holder, if there is one.
    pub(super) fn taking_over(mut self, holder: Option<i64>) -> Self {
        if let Some(holder) = holder {
            self.sql = dqlite_proto::keepalive::as_takeover(&self.sql, holder).into();
        }
        self
    }

    pub(super) fn reading(self, columns: usize) -> Action {
        Action::Run(Self { columns, ..self })
    }

    pub(super) fn within(self, timeout: Option<Duration>) -> Action {
        Action::Run(Self { timeout, ..self })
    }
}
