//! The error type of the client.

mod kind;

use std::fmt;
use std::time::Duration;

use dqlite_proto::outcome::{self, Effect, FailureVerdict, RequestContext};
use dqlite_proto::session::{Doubt, Progress};
use dqlite_proto::{Code, Failure, FailureKind, Outcome, ProtocolError, Retry, Violation};

pub(crate) use dqlite_proto::internal::io_error::reason;

use crate::decider::{COMMITTED_WITHOUT_REPLY, Cause, Setback};
pub use kind::{Attempt, AttemptKind, ErrorKind};

/// The error of a failed call: its kind, whether the statement may have taken effect, and what can
/// be retried.
///
/// The size of an `Error` is one pointer. [`is_retryable`](Self::is_retryable) returns true only if
/// a second attempt cannot apply a statement twice.
pub struct Error(Box<Inner>);

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// `Ok` with the error type of this crate. A closure that ends with it needs no type annotation.
///
/// ```
/// let parse = |url| dqlite_client::ok(dqlite_client::Config::parse(url)?.database);
/// assert!(matches!(parse("h1:9001/app"), Ok(name) if name == "app"));
/// ```
pub const fn ok<T>(value: T) -> Result<T> {
    Ok(value)
}

struct Inner {
    kind: ErrorKind,
    text: String,
    outcome: Outcome,
    retry: Retry,
    address: Option<String>,
    failure: Option<(Failure, FailureKind)>,
    attempts: Vec<Attempt>,
    commit: bool,
    index: Option<u64>,
    doubt: Option<Doubt>,
    has_left_silent_server: bool,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl Error {
    /// The kind of error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Tells whether the statement may have taken effect.
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    /// Tells what can be retried.
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// Returns true if the call can be repeated without the risk of applying it twice.
    pub fn is_retryable(&self) -> bool {
        let refused = self.outcome() == Outcome::Refused || self.outcome() == Outcome::NotSent;
        refused && self.retry() != Retry::No
    }

    /// Returns true if the error belongs to a COMMIT that may have taken effect.
    pub fn is_commit_ambiguous(&self) -> bool {
        self.0.commit && self.outcome() == Outcome::Unknown
    }

    /// The failure that the server reported.
    pub fn failure(&self) -> Option<&Failure> {
        self.0.failure.as_ref().map(|(failure, _)| failure)
    }

    /// The kind of that failure.
    pub fn failure_kind(&self) -> Option<FailureKind> {
        self.0.failure.as_ref().map(|(_, kind)| *kind)
    }

    /// The result code that the server reported.
    pub fn code(&self) -> Option<Code> {
        self.failure().map(|failure| failure.code)
    }

    /// Returns true if a UNIQUE or PRIMARY KEY constraint failed.
    pub fn is_unique_violation(&self) -> bool {
        matches!(
            self.code(),
            Some(Code::CONSTRAINT_UNIQUE | Code::CONSTRAINT_PRIMARYKEY | Code::CONSTRAINT_ROWID)
        )
    }

    /// Returns true if a FOREIGN KEY constraint failed.
    pub fn is_foreign_key_violation(&self) -> bool {
        self.code() == Some(Code::CONSTRAINT_FOREIGNKEY)
    }

    /// Returns true if a NOT NULL constraint failed.
    pub fn is_not_null_violation(&self) -> bool {
        self.code() == Some(Code::CONSTRAINT_NOTNULL)
    }

    /// Returns true if a CHECK constraint failed.
    pub fn is_check_violation(&self) -> bool {
        self.code() == Some(Code::CONSTRAINT_CHECK)
    }

    /// Returns true if any constraint of the schema failed.
    pub fn is_constraint_violation(&self) -> bool {
        self.failure_kind() == Some(FailureKind::Constraint)
    }

    /// The address of the server.
    pub fn address(&self) -> Option<&str> {
        self.0.address.as_deref()
    }

    /// The index of the failed statement or parameter set, counted from 0.
    pub fn index(&self) -> Option<u64> {
        self.0.index
    }

    /// The result of each address in a leader search.
    pub fn attempts(&self) -> &[Attempt] {
        &self.0.attempts
    }

    /// Returns true if the client itself has ended the session, because its server was silent and
    /// another one leads.
    #[doc(hidden)]
    pub fn has_left_silent_server(&self) -> bool {
        self.0.has_left_silent_server
    }

    /// Returns why the connection has found no new session, if the call had no effect. Otherwise
    /// returns this error.
    #[doc(hidden)]
    #[must_use]
    pub fn or_failed_reconnection(mut self) -> Self {
        let is_error = |source: &mut Box<dyn std::error::Error + Send + Sync>| source.is::<Self>();
        if self.outcome() == Outcome::Unknown || self.retry() == Retry::Transaction {
            return self;
        }
        match self
            .0
            .source
            .take_if(is_error)
            .map(<dyn std::error::Error + Send + Sync>::downcast)
        {
            Some(Ok(why)) => Self::with_outcome(*why, self.outcome(), self.retry()),
            _ => self,
        }
    }
}

/// Constructors and setters.
impl Error {
    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            text: text.into(),
            outcome: Outcome::NotSent,
            retry: Retry::No,
            address: None,
            failure: None,
            attempts: Vec::new(),
            commit: false,
            index: None,
            doubt: None,
            has_left_silent_server: false,
            source: None,
        }))
    }

    pub(crate) fn config(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Config, text)
    }

    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Usage, text)
    }

    pub(crate) fn convert(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Convert, text)
    }

    /// A column value that does not fit its field, for implementations of
    /// [`FromRow`](crate::FromRow).
    pub fn unfit(column: impl fmt::Debug, reason: &dyn fmt::Display) -> Self {
        Self::convert(format!("column {column:?}: {reason}"))
    }

    pub(crate) fn interrupted() -> Self {
        Self::usage("interrupted")
    }

    pub(crate) fn with_source(
        mut self,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        self.0.source = Some(Box::new(source));
        self
    }

    pub(crate) fn with_address(mut self, address: impl Into<String>) -> Self {
        self.0.address = Some(address.into());
        self
    }

    pub(crate) fn with_attempts(mut self, attempts: Vec<Attempt>) -> Self {
        self.0.attempts = attempts;
        self
    }

    /// Sets the index of the failed execution.
    pub(crate) fn with_index(mut self, index: u64) -> Self {
        self.0.index = Some(index);
        self
    }

    /// Appends to the message.
    pub(crate) fn with_suffix(mut self, text: &str) -> Self {
        self.0.text.push_str(text);
        self
    }

    /// Corrects an unknown outcome, if the caller knows that the write cannot have happened.
    pub(crate) fn without_effect(mut self, why: &str) -> Self {
        self.0.text = self.0.text.replace(WRITE_IN_DOUBT, why);
        self.with_outcome(Outcome::NotSent, Retry::Elsewhere)
    }

    /// What the decider needs to know of this error.
    pub(crate) fn setback(&self) -> Setback<'_> {
        let cause = match (self.kind(), self.failure()) {
            (ErrorKind::Rejected | ErrorKind::CommitUnknown, Some(it)) => Cause::Failure(it),
            (ErrorKind::Lost | ErrorKind::CommitUnknown, _) => Cause::Loss,
            _ => Cause::Other,
        };

        Setback {
            cause,
            outcome: self.outcome(),
            retry: self.retry(),
            doubt: self.0.doubt,
        }
    }

    pub(crate) fn with_advice(self, retry: Retry) -> Self {
        let outcome = self.outcome();
        self.with_outcome(outcome, retry)
    }

    /// Corrects the message, after a leader has answered that the request has committed. The
    /// outcome stays the one after which no program repeats a write.
    pub(crate) fn after_commit(mut self) -> Self {
        let text = self.0.text.replace(COMMIT_IN_DOUBT, "");
        self.0.text = text.replace(WRITE_IN_DOUBT, "");
        self.with_suffix(&format!("; {COMMITTED_WITHOUT_REPLY}"))
    }

    pub(crate) fn with_doubt(mut self, doubt: Option<Doubt>) -> Self {
        self.0.doubt = doubt;
        self
    }

    /// Corrects an unknown outcome, after a leader has answered that the request has not committed.
    pub(crate) fn after_absence(mut self, outcome: Outcome, retry: Retry) -> Self {
        let text = self.0.text.replace(COMMIT_IN_DOUBT, ABSENT);
        self.0.text = text.replace(WRITE_IN_DOUBT, ABSENT);

        self.0.commit = false;
        if self.kind() == ErrorKind::CommitUnknown {
            self.0.kind = match self.failure() {
                Some(_) => ErrorKind::Rejected,
                None => ErrorKind::Lost,
            };
        }
        self.with_outcome(outcome, retry)
    }

    /// Adds why there is no new session. Kind, outcome and advice stay those of the request.
    pub(crate) fn with_failed_reconnection(self, why: Self) -> Self {
        let (text, attempts) = (format!("; no new session: {why}"), why.attempts().to_vec());
        self.with_suffix(&text)
            .with_attempts(attempts)
            .with_source(why)
    }

    /// Temporary objects have ended with their session. `statements` have made them.
    pub(crate) fn lost_objects(statements: &[Box<str>]) -> Self {
        let text = format!(
            "the statement was not sent: the connection has a new session, which lacks the \
             temporary objects and attached databases of the lost one ({}); create those that \
             are missing, and fill them again",
            statements.join("; ")
        );
        Self::new(ErrorKind::Lost, text)
    }

    pub(crate) fn poison() -> Self {
        let text = "servers crashed while they ran this statement; it is blocked for 10 s";
        Self::new(ErrorKind::Poison, text)
    }

    pub(crate) fn already_applied() -> Self {
        let text = "an earlier transaction with this token took effect";
        Self::new(ErrorKind::AlreadyApplied, text).with_outcome(Outcome::Refused, Retry::No)
    }

    pub(crate) fn lease_lost(text: String) -> Self {
        let error = Self::new(ErrorKind::LeaseLost, text).with_suffix("; nothing was committed");
        error.with_outcome(Outcome::Refused, Retry::No)
    }

    /// The COMMIT got no reply, and no server could tell in time whether it took effect.
    pub(crate) fn commit_in_doubt() -> Self {
        let text = "the commit may have taken effect: no server confirmed it in time";
        let mut error = Self::new(ErrorKind::CommitUnknown, text);
        error.0.commit = true;
        error.with_outcome(Outcome::Unknown, Retry::No)
    }

    /// The error of a later commit, if this error has ended the transaction.
    pub(crate) fn for_commit(&self, is_session_lost: bool) -> Self {
        let (outcome, retry) = match self.retry() {
            _ if self.is_from_administrator() => (Outcome::Refused, Retry::No),
            Retry::No if !is_session_lost => (Outcome::Refused, Retry::No),
            _ => (Outcome::NotSent, Retry::Transaction),
        };

        self.duplicate()
            .with_suffix(" (this earlier error has rolled back the transaction)")
            .with_outcome(outcome, retry)
    }

    /// A copy of what describes a failed statement. The source cannot be copied.
    pub(crate) fn duplicate(&self) -> Self {
        let mut error = Self::new(self.kind(), self.0.text.clone());
        error.0.address.clone_from(&self.0.address);
        error.0.failure.clone_from(&self.0.failure);
        error.with_outcome(self.outcome(), self.retry())
    }

    /// Returns true if the server reports a missing table.
    pub(crate) fn is_no_table(&self) -> bool {
        let failure = self.failure();
        failure.is_some_and(|failure| failure.message.starts_with("no such table"))
    }

    pub(crate) fn with_outcome(mut self, outcome: Outcome, retry: Retry) -> Self {
        self.0.outcome = outcome;
        self.0.retry = retry;
        self
    }

    /// No usable connection to `address`. Nothing was sent, so another server can be tried.
    pub(crate) fn connect(address: &str, text: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Connect, format!("connect to {address}: {text}"))
            .with_address(address)
            .with_outcome(Outcome::NotSent, Retry::Elsewhere)
    }

    /// The server reported a failure.
    pub(crate) fn rejected(
        address: &str,
        failure: Failure,
        verdict: FailureVerdict,
        call: RequestContext,
    ) -> Self {
        // Web pages may show this text, so it begins with the reason and not with a socket's path.
        let mut text = format!("{failure}, reported by {address}");
        if verdict.outcome == Outcome::Unknown {
            text.push_str(unknown_outcome_hint(call));
        }
        let mut error = Self::new(ErrorKind::Rejected, text)
            .with_address(address)
            .with_outcome(verdict.outcome, verdict.retry);
        error.0.failure = Some((failure, verdict.kind));
        error.mark_commit(call)
    }

    /// No reply arrived. [`after_loss`](Self::after_loss) adds the outcome for the request.
    pub(crate) fn lost(address: &str, why: Loss) -> Self {
        let kind = match why {
            Loss::Closed | Loss::Io(_) | Loss::Silent(_) => ErrorKind::Lost,
            Loss::Deadline(_) => ErrorKind::Timeout,
            Loss::Protocol(_) => ErrorKind::Protocol,
            Loss::Interrupted => ErrorKind::Usage,
        };
        let has_left_silent_server = why.is_silence();

        let (text, source) = why.describe(address);
        let mut error = Self::new(kind, text)
            .with_address(address)
            .with_outcome(Outcome::Unknown, Retry::No);
        error.0.has_left_silent_server = has_left_silent_server;
        error.0.source = source;
        error
    }

    /// The deadline passed and the server ended the statement, so it had no effect.
    pub(crate) fn ended_after(mut self, after: Duration) -> Self {
        self.0.kind = ErrorKind::Timeout;
        let seconds = after.as_secs_f64();
        self.0.text = format!("{}: timed out after {seconds:.1} s", self.0.text);
        self
    }

    /// The session has already ended. `reason` is what the server sent before it closed.
    pub(crate) fn ended(address: &str, reason: Option<String>) -> Self {
        let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
        let text = format!("the session on {address} has ended{reason}; connect again");
        Self::new(ErrorKind::Lost, text).with_address(address)
    }

    /// An administrator has ended the session during a transaction.
    pub(crate) fn killed(address: &str) -> Self {
        let call = RequestContext {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        };
        let failure = Failure::killed();
        let verdict = outcome::of_failure(&failure, call);
        Self::rejected(address, failure, verdict, call)
    }

    /// Returns true if an administrator has cancelled the statement, or has killed its session.
    pub(crate) fn is_from_administrator(&self) -> bool {
        let failure = self.failure().filter(|it| it.code == Code::INTERRUPT);
        failure.is_some_and(|it| it.message.starts_with(outcome::CANCELLED))
    }

    /// Adds outcome and retry advice for a request that had progressed this far when its reply was
    /// lost.
    #[must_use]
    pub fn after_loss(mut self, progress: Progress, call: RequestContext) -> Self {
        let (outcome, retry) = outcome::of_loss(progress, call);
        match outcome {
            Outcome::Unknown => self.0.text.push_str(unknown_outcome_hint(call)),
            Outcome::NotSent if call.effect != Effect::Read => {
                self.0.text.push_str("; the request was not sent");
            }
            _ => {}
        }
        self.with_outcome(outcome, retry).mark_commit(call)
    }

    fn mark_commit(mut self, call: RequestContext) -> Self {
        self.0.commit = call.is_ambiguous_commit(self.outcome());
        if self.0.commit {
            self.0.kind = ErrorKind::CommitUnknown;
        }
        self
    }
}

/// Reasons for a missing reply.
#[derive(Debug)]
pub(crate) enum Loss {
    /// The server closed the connection.
    Closed,
    /// The operating system reported an error.
    Io(std::io::Error),
    /// The deadline passed after this time.
    Deadline(Duration),
    /// The reply is invalid.
    Protocol(ProtocolError),
    /// The server is silent, and the client has left it for this reason.
    Silent(String),
    /// The caller interrupted the wait.
    Interrupted,
}

impl Loss {
    /// Returns true if this side has given up. After a crash, the server's machine would have
    /// closed the connection.
    fn is_silence(&self) -> bool {
        use std::io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};

        match self {
            Self::Silent(_) => true,
            Self::Io(error) => matches!(
                error.kind(),
                TimedOut | HostUnreachable | NetworkUnreachable
            ),
            _ => false,
        }
    }

    fn describe(self, who: &str) -> (String, Option<Box<dyn std::error::Error + Send + Sync>>) {
        match self {
            Self::Closed => (format!("the server {who} closed the connection"), None),
            Self::Io(error) => {
                let text = format!("connection to {who} lost: {}", reason(&error));
                (text, Some(Box::new(error)))
            }
            Self::Deadline(after) => {
                let seconds = after.as_secs_f64();
                (format!("no answer from {who} within {seconds:.1} s"), None)
            }
            Self::Protocol(error) => {
                let text = format!("the server {who} sent an invalid reply: {error}");
                (text, Some(Box::new(error)))
            }
            Self::Silent(reason) => {
                let text = format!("connection to {who} lost: no answer, and {reason}");
                (text, None)
            }
            Self::Interrupted => (format!("interrupted while waiting for {who}"), None),
        }
    }
}

const WRITE_IN_DOUBT: &str = "; the write may have taken effect: read before repeating it";
const COMMIT_IN_DOUBT: &str = "; the commit may have taken effect: read before repeating it";
const ABSENT: &str = "; the new leader has confirmed that nothing was committed";

const fn unknown_outcome_hint(call: RequestContext) -> &'static str {
    match call.effect {
        Effect::Commit => COMMIT_IN_DOUBT,
        _ => WRITE_IN_DOUBT,
    }
}

#[cfg(feature = "tls")]
impl From<dqlite_tls::TlsError> for Error {
    /// Unusable files are a configuration error.
    fn from(error: dqlite_tls::TlsError) -> Self {
        Self::config(error.to_string())
    }
}

impl From<Violation> for Error {
    /// Invalid values become Convert errors, other violations Usage errors.
    fn from(violation: Violation) -> Self {
        let kind = match violation {
            Violation::Nul
            | Violation::NotUtf8
            | Violation::UnixTime
            | Violation::RequestTooLarge { .. } => ErrorKind::Convert,
            Violation::DatabaseName(_) => ErrorKind::Config,
            Violation::Lost => ErrorKind::Lost,
            _ => ErrorKind::Usage,
        };
        let error = Self::new(kind, violation.to_string()).with_source(violation);
        if kind == ErrorKind::Lost {
            return error.with_outcome(Outcome::NotSent, Retry::Elsewhere);
        }
        error
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.text)
    }
}

/// `{:?}` is the message, because `main` and `unwrap` print errors this way. `{:#?}` lists the
/// fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return f.write_str(&self.0.text);
        }
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("text", &self.0.text)
            .field("outcome", &self.0.outcome)
            .field("retry", &self.0.retry)
            .field("attempts", &self.0.attempts)
            .finish_non_exhaustive()
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        let source = self.0.source.as_deref();
        source.map(|source| source as &(dyn std::error::Error + 'static))
    }
}

#[cfg(test)]
mod tests;
