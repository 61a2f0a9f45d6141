//! Cluster administration: members, roles and leadership.
//!
//! Each change first reads the members, sends only the missing requests, and reads the members
//! again to confirm. Therefore every change can be repeated after any error.

mod dump;
mod membership_change;

pub mod blocking;
#[cfg(feature = "tokio")]
pub mod tokio;

use std::time::Duration;

use dqlite_proto::outcome::{self, Call, Effect};
use dqlite_proto::{
    AnyRequest, Code, Event, File, Metadata, NodeInfo, Request, Response, Session, Ticket,
    status_reply,
};

use crate::error::{Error, Result};
use crate::transport::exchange::{Exchange, unexpected};

pub use dump::{Dump, Piece};
pub(crate) use membership_change::{ChangeOperation, MembershipChange, NextStep};

/// A node that does not answer within this time counts as unreachable.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeRef {
    /// Its raft id.
    pub id: u64,
    /// Its address.
    pub address: String,
}

/// The leader and the members, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// The leader, if the node knows it. Only voters do.
    pub leader: Option<NodeRef>,
    /// The members; empty if the node does not belong to a cluster yet.
    pub members: Vec<NodeInfo>,
}

/// The former name of [`NodeView`].
#[deprecated(note = "renamed to `NodeView`")]
pub type Standing = NodeView;

/// One request and its reply.
#[derive(Debug)]
pub(crate) struct SingleRequest {
    ticket: Ticket,
    call: Call,
    address: String,
}

impl SingleRequest {
    /// Queues a request.
    pub(crate) fn start(
        session: &mut Session,
        request: &Request<'_>,
        address: &str,
    ) -> Result<Self> {
        let effect = match request {
            Request::Add { .. }
            | Request::Assign { .. }
            | Request::Remove { .. }
            | Request::Transfer { .. }
            | Request::Weight { .. } => Effect::Write,
            _ => Effect::Read,
        };
        Ok(Self::queued(session.queue(request)?, effect, address))
    }

    /// Queues a POSITION. The session keeps its reply.
    pub(crate) fn position(session: &mut Session, address: &str) -> Result<Self> {
        Ok(Self::queued(
            session.request_position(None)?,
            Effect::Read,
            address,
        ))
    }

    /// Queues a STATUS, after CLIENT was answered. Returns `None` if the server does not know it.
    pub(crate) fn status(
        session: &mut Session,
        commit_timeout: Duration,
        address: &str,
    ) -> Result<Option<Self>> {
        if !session.capabilities().has_status() {
            return Ok(None);
        }
        let commit_timeout_ms = u64::try_from(commit_timeout.as_millis()).unwrap_or(u64::MAX);
        let ticket = session.queue_any(&AnyRequest::Status { commit_timeout_ms })?;
        Ok(Some(Self::queued(ticket, Effect::Read, address)))
    }

    fn queued(ticket: Ticket, effect: Effect, address: &str) -> Self {
        Self {
            ticket,
            call: Call {
                effect,
                in_transaction: false,
                one_query: false,
            },
            address: address.to_owned(),
        }
    }
}

impl Exchange for SingleRequest {
    type Output = Response;

    fn event(&mut self, _: &mut Session, event: Event) -> Result<Option<Response>> {
        match event {
            Event::Reply { response, .. } => Ok(Some(response)),
            Event::Rows { .. } => Err(unexpected(&self.address)),
            Event::Failed { failure, .. } => {
                let verdict = outcome::of_failure(&failure, self.call);
                Err(Error::rejected(&self.address, failure, verdict, self.call))
            }
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.ticket)
    }

    fn call(&self) -> Call {
        self.call
    }
}

/// The dump cannot be written.
pub(crate) fn unwritten(error: std::io::Error) -> Error {
    let text = format!("cannot write the dump: {}", crate::error::reason(&error));
    Error::usage(text).with_source(error)
}

/// Conversion of replies.
pub(crate) fn leader(response: Response, address: &str) -> Result<Option<NodeRef>> {
    match response {
        Response::Server { address, .. } if address.is_empty() => Ok(None),
        Response::Server { id, address } => Ok(Some(NodeRef { id, address })),
        _ => Err(unexpected(address)),
    }
}

/// The same for the view of one node. A node that serves no clients tells why, and names no leader.
pub(crate) fn known_leader(answer: Result<Response>, address: &str) -> Result<Option<NodeRef>> {
    match answer {
        Err(error) if error.code() == Some(Code::BUSY_STALE) => Ok(None),
        answer => leader(answer?, address),
    }
}

pub(crate) fn members(response: Response, address: &str) -> Result<Vec<NodeInfo>> {
    match response {
        Response::Servers(members) => Ok(members),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn metadata(response: &Response, address: &str) -> Result<Metadata> {
    match response {
        Response::Metadata(metadata) => Ok(*metadata),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn status(response: &Response, address: &str) -> Result<String> {
    let document = status_reply::decode(response).ok_or_else(|| unexpected(address))?;
    Ok(document.to_owned())
}

pub(crate) fn files(response: Response, address: &str) -> Result<Vec<File>> {
    match response {
        Response::Files(files) => Ok(files),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn empty(response: &Response, address: &str) -> Result<()> {
    match response {
        Response::Empty => Ok(()),
        _ => Err(unexpected(address)),
    }
}
