//! The errors of statements, and the refusals of whole requests. PURE.
//!
//! Some clients hide the code, so each message also states the outcome.

use std::fmt::Display;

use dqlite_proto::{Code, Failure};
use hyper::StatusCode;
use serde::Serialize;
use serde_json::json;

const OUTCOME_UNKNOWN: &str = "DQLITE_OUTCOME_UNKNOWN";
const SESSION_KILLED: &str = "DQLITE_SESSION_KILLED";
const SESSION_LOST: &str = "DQLITE_SESSION_LOST";
const UNAVAILABLE: &str = "DQLITE_UNAVAILABLE";
const REQUEST_HAD_NO_EFFECT: &str = "this request had no effect: ";
/// A message may quote the client's input, and is cut to this length.
const MAX_MESSAGE_BYTES: usize = 2 << 10;

/// The error of one request or step, inside a 200 response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Error {
    message: String,
    code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    extended_code: Option<&'static str>,
}

/// The error of a whole HTTP request. Nothing of the request has had an effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) error: Error,
}

impl Error {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MAX_MESSAGE_BYTES {
            message = message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned();
        }
        Self {
            message,
            code,
            extended_code: None,
        }
    }

    /// The error of SQLite or of the node, with its own text.
    pub(crate) fn of(failure: Failure) -> Self {
        let primary = failure.code.primary();
        let code = Code::name(primary).unwrap_or("SQLITE_UNKNOWN");
        Self {
            extended_code: failure.code.name().filter(|_| failure.code != primary),
            ..Self::new(code, failure.message)
        }
    }

    pub(crate) fn input(message: impl Into<String>) -> Self {
        Self::new("SQL_INPUT_ERROR", message)
    }

    pub(crate) fn unknown_outcome(why: impl Display) -> Self {
        let text = format!("outcome unknown: the write may or may not have committed ({why})");
        Self::new(OUTCOME_UNKNOWN, text)
    }

    /// The error of a cursor whose end is missing, and whose client has its next baton already.
    pub(crate) fn unknown_stream(why: impl Display) -> Self {
        let text = format!(
            "outcome unknown: the statement may have run, and its transaction may still be open; \
             send ROLLBACK, and start again ({why})"
        );
        Self::new(OUTCOME_UNKNOWN, text)
    }

    /// The text does not say that the transaction was rolled back. The client may repeat a COMMIT
    /// with its used baton, after the first one has succeeded.
    pub(crate) fn session_lost(why: impl Display) -> Self {
        let text = format!(
            "this statement had no effect: the session is lost, with its settings and all that it \
             had not committed; send ROLLBACK, and start again ({why})"
        );
        Self::new(SESSION_LOST, text)
    }

    pub(crate) fn killed() -> Self {
        let text = "this statement had no effect: an administrator has ended the session, with all \
                    that it had not committed; send ROLLBACK, and do not repeat the work";
        Self::new(SESSION_KILLED, text)
    }

    pub(crate) fn unavailable(why: impl Display) -> Self {
        Self::new(UNAVAILABLE, format!("this statement had no effect: {why}"))
    }

    /// The error of a script that has stopped with this error, after it may have committed.
    ///
    /// `None` if this error can stay, because it does not say that the script had no effect.
    pub(crate) fn after_commit(&self, statements: usize) -> Option<Self> {
        if ![SESSION_KILLED, SESSION_LOST, UNAVAILABLE].contains(&self.code) {
            return None;
        }
        let text = format!(
            "outcome unknown: the script may have committed in part, so do not simply repeat it; \
             it has stopped at its statement {} ({})",
            statements + 1,
            self.message
        );
        Some(Self::new(OUTCOME_UNKNOWN, text))
    }

    pub(crate) fn is_session_lost(&self) -> bool {
        [SESSION_KILLED, SESSION_LOST].contains(&self.code)
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        let error = Error::new(code, message);
        Self { status, error }
    }

    pub(crate) fn malformed(why: impl Display) -> Self {
        let text = format!("malformed request: {why}");
        Self::new(StatusCode::BAD_REQUEST, "DQLITE_BAD_REQUEST", text)
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "DQLITE_FORBIDDEN", message)
    }

    pub(crate) fn unavailable(why: impl Display) -> Self {
        let text = format!("{REQUEST_HAD_NO_EFFECT}{why}");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE, text)
    }

    /// The same as [`unavailable`](Self::unavailable), for the message that the leader has made.
    pub(crate) fn passed_on(message: String) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE, message)
    }

    /// The error for one statement. Earlier statements of its request may have committed.
    pub(crate) fn of_statement(&self) -> Error {
        match self.error.message.strip_prefix(REQUEST_HAD_NO_EFFECT) {
            Some(why) => Error::unavailable(why),
            None => self.error.clone(),
        }
    }

    /// Returns true if the same request may succeed in a moment, or on another node.
    pub(crate) fn is_passing(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Some clients read `message`, and others `error`.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let Error { message, code, .. } = &self.error;
        let body = json!({ "message": message, "error": message, "code": code });
        body.to_string().into_bytes()
    }
}
