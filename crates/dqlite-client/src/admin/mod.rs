//! Cluster administration: members, roles, leadership and whole databases.
//!
//! Each change of the members first reads them, sends only the missing requests, and reads them
//! again to confirm. Therefore it can be repeated after any error.

pub(crate) mod databases;
mod dump;
pub(crate) mod existence;
mod membership_change;
pub(crate) mod reply;
pub(crate) mod statement_sums;

pub mod blocking;
#[cfg(feature = "tokio")]
pub mod tokio;

use dqlite_proto::message::RequestEffect;
use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::{Event, NodeInfo, Request, Response, Session, Ticket};

use crate::error::{Error, Result};
use crate::transport::exchange::{Exchange, unexpected};

pub use databases::{DatabaseInfo, IfExists};
pub use dqlite_proto::activity::{SessionInfo, StatementInfo};
pub use dump::{Dump, Piece};

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeRef {
    /// The raft id of the node.
    pub id: u64,
    /// The address of the node.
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

/// One request and its reply.
#[derive(Debug)]
pub(crate) struct SingleRequest {
    ticket: Ticket,
    call: RequestContext,
    address: String,
}

impl SingleRequest {
    /// Queues a request.
    pub(crate) fn start(
        session: &mut Session,
        request: &Request<'_>,
        address: &str,
    ) -> Result<Self> {
        let effect = match request.kind().effect() {
            Some(RequestEffect::Read) => Effect::Read,
            _ => Effect::Write,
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

    fn queued(ticket: Ticket, effect: Effect, address: &str) -> Self {
        Self {
            ticket,
            call: RequestContext {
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

    fn call(&self) -> RequestContext {
        self.call
    }
}

/// The dump cannot be written.
pub(crate) fn unwritten(error: std::io::Error) -> Error {
    let text = format!("cannot write the dump: {}", crate::error::reason(&error));
    Error::usage(text).with_source(error)
}
