//! Decides how a call goes on after the end of its session. PURE.

use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session::Doubt;
use dqlite_proto::{Outcome, Retry};

use crate::error::{Error, ErrorKind};

/// What a call does after its session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep<'s> {
    /// Return the error. The connection stays lost.
    Fail,
    /// Send the request again on a new session.
    Repeat,
    /// The same, after this BEGIN.
    BeginAgain(&'s str),
    /// Ask the leader for the outcome of the request.
    Ask(Doubt),
}

/// What has ended with the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended<'s> {
    Nothing,
    /// Temporary objects, but no transaction.
    TemporaryObjects,
    /// A transaction in which only this BEGIN has run.
    Begin(&'s str),
    Transaction,
}

impl<'s> NextStep<'s> {
    pub(super) fn after(error: &Error, call: RequestContext, ended: Ended<'s>) -> Self {
        if !may_be_failover(error) {
            return Self::Fail;
        }

        let is_unknown = error.outcome() == Outcome::Unknown;
        match (ended, error.doubt()) {
            // The outcome does not matter, because nothing commits without a COMMIT.
            (Ended::Begin(sql), _) => Self::BeginAgain(sql),
            (Ended::Transaction, _) if call.effect != Effect::Commit => Self::Fail,
            (_, Some(doubt)) if is_unknown => Self::Ask(doubt),
            (Ended::Transaction, _) => Self::Fail,
            _ if is_unknown => Self::Fail,
            // The refused write has called a function of the program.
            (Ended::Nothing, Some(doubt)) if doubt.was_seen() => Self::Fail,
            // With temporary objects, the next attempt reports their loss and sends nothing.
            (Ended::Nothing | Ended::TemporaryObjects, _) => Self::Repeat,
        }
    }
}

/// Returns false for a timeout, an invalid reply, and a statement that a node has ended on purpose.
fn may_be_failover(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Lost | ErrorKind::CommitUnknown => true,
        ErrorKind::Rejected => error.retry() != Retry::No || error.outcome() == Outcome::Unknown,
        _ => false,
    }
}
