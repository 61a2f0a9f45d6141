//! What a driver tells the [`Decider`](super::Decider) about a call, and what it is told. PURE.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::fresh::Refusal;
use dqlite_proto::outcome::RequestContext;
use dqlite_proto::session::NearTransaction;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Doubt, Failure, Outcome, Retry, Successor};

/// A request that has failed.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// `None` if the request is no statement.
    pub kind: Option<StatementKind>,
    /// Its effect, as the driver has judged it.
    pub context: RequestContext,
    /// The transaction that the driver keeps around it.
    pub block: Block,
}

/// A transaction that the driver keeps for the program. The server may have ended it already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// Only the session knows whether a transaction is open.
    None,
    /// The program expects a transaction.
    Open,
    /// The same, and the transaction must not begin again.
    Broken,
}

/// The session on which a request has failed.
#[derive(Debug)]
pub enum Socket {
    /// The session with the near node, lost or not.
    Near,
    /// The session with the leader, which can take another request.
    Live,
    /// The session with the leader, which has ended.
    Lost(Successor),
}

/// The error of a request, or of a [`Step`].
#[derive(Clone, Copy, Debug)]
pub struct Setback<'a> {
    /// Where the error comes from.
    pub cause: Cause<'a>,
    /// The outcome that the error reports.
    pub outcome: Outcome,
    /// The advice that the error gives.
    pub retry: Retry,
    /// What the session has kept of the request.
    pub doubt: Option<Doubt>,
}

/// Where an error comes from.
#[derive(Clone, Copy, Debug)]
pub enum Cause<'a> {
    /// The server has sent this failure.
    Failure(&'a Failure),
    /// The connection has ended.
    Loss,
    /// A timeout, an interrupt, an invalid reply, wrong use, or a search that has found no leader.
    Other,
}

/// What a driver does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Route the request, and send it again.
    Send,
    /// The same, after this pause.
    Wait(Duration),
    /// The same, after the near node has refused it. The program never gets that error.
    LeaveNear(Refusal),

    /// After this pause, close the new session if there is one, and open one with the leader. Run
    /// the program's hook there, and then the settings of the lost session. Report the result.
    Open(Duration),
    /// Run this BEGIN on the new session. Report the result.
    BeginAgain(Box<str>),
    /// Let the new session carry this transaction of the near node. Report the result.
    Carry(Arc<NearTransaction>),
    /// Ask the new session for the reply to the request, and keep that reply. Report the result.
    Ask(Doubt),
    /// Replace the lost session by the new one. Report that.
    Adopt,

    /// End the call with the reply of [`Ask`](Self::Ask), which may be a failure.
    Return,
    /// End the call without an error: the loss of the session has done what its ROLLBACK asks for.
    RolledBack,
    /// Close the new session unless it was adopted, and end the call with the error of the request.
    Fail(Verdict),
}

/// What is known by now about a request that fails. The error of a step says nothing about the
/// request, so it never replaces an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing new. The error gets this advice.
    Stands(Retry),
    /// The same, and the error of the last step says why there is no new session.
    NoSession(Retry),
    /// The request has had no effect, and is not sent again. The error gets this advice.
    Absent(Retry),
    /// The request has committed, but the leader has not kept its reply.
    Committed,
}

impl Setback<'_> {
    /// A session was found closed before anything was sent.
    pub const CLOSED: Self = Self {
        cause: Cause::Loss,
        outcome: Outcome::NotSent,
        retry: Retry::Elsewhere,
        doubt: None,
    };
}
