//! The first requests on a new connection. No I/O.
//!
//! ```text
//! handshake, LEADER  ->  another address    the result is a redirect
//!                    ->  no leader          CLUSTER if requested, then "no leader"
//!                    ->  its own address    capability probes, CLUSTER, OPEN, then ready
//!
//! local reads: CLIENT, OPEN  ->  POSITION, which waits for what the reads need, then ready
//! ```

use dqlite_proto::outcome::{self, Call, Effect};
use dqlite_proto::{
    Code, Event, Failure, NodeInfo, ParamsRef, Request, Response, ServerClass, Session, Ticket,
};

use crate::address::Address;
use crate::discovery::search::ProbeAnswer;
use crate::error::{AttemptKind, Error, Result};
use crate::transport::exchange::{Exchange, unexpected};
use crate::transport::security;

/// The purpose of a connection.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Clone, Debug)]
pub(crate) struct HandshakeGoal {
    /// The database to open; `None` for administration.
    pub(crate) database: Option<String>,
    /// Request the members if the server knows no leader.
    pub(crate) ask_members: bool,
    /// Request the members from the leader.
    pub(crate) learn_members: bool,
    /// Accept every server, leader or not.
    pub(crate) any: bool,
    /// Refuse writes on a usual session.
    pub(crate) read_only: bool,
    /// How old the first answer of a local session may be.
    pub(crate) max_age_ms: Option<u64>,
}

impl HandshakeGoal {
    /// A session without a database, with any server.
    pub(crate) const ANY_SERVER: Self = Self {
        database: None,
        ask_members: false,
        learn_members: false,
        any: true,
        read_only: false,
        max_age_ms: None,
    };
}

/// The result of a handshake.
#[derive(Debug)]
pub(crate) enum HandshakeResult {
    /// The session is ready. Holds the members if they were requested.
    Ready(Option<Vec<NodeInfo>>),
    /// The server is not the leader.
    NotLeader(ProbeAnswer),
    /// The leader rejected the database. Other servers would do the same.
    Rejected(Error),
}

/// A handshake in progress.
#[derive(Debug)]
pub(crate) struct Handshake {
    address: Address,
    goal: HandshakeGoal,
    leader: Ticket,
    welcome: Option<Ticket>,
    members: Option<Ticket>,
    open: Option<Ticket>,
    /// `PRAGMA query_only`, or POSITION in a local session.
    prepare: Option<Ticket>,
    known_members: Option<Vec<NodeInfo>>,
    confirmed: bool,
    /// True if the session reads the memory of the server, leader or not.
    is_local: bool,
}

const CALL: Call = Call {
    effect: Effect::Read,
    in_transaction: false,
    one_query: false,
};

const READ_ONLY: Request<'_> = Request::ExecSql {
    sql: "PRAGMA query_only = ON",
    params: ParamsRef::NONE,
};

impl Handshake {
    /// Queues the first request.
    pub(crate) fn start(
        session: &mut Session,
        address: Address,
        goal: HandshakeGoal,
    ) -> Result<Self> {
        Ok(Self {
            is_local: session.is_local() && goal.database.is_some(),
            address,
            goal,
            leader: session.queue(&Request::Leader)?,
            welcome: None,
            members: None,
            open: None,
            prepare: None,
            known_members: None,
            confirmed: false,
        })
    }

    /// Returns true if the server has confirmed that it leads.
    pub(crate) const fn is_confirmed(&self) -> bool {
        self.confirmed && !self.is_local
    }

    fn leader_named(
        &mut self,
        session: &mut Session,
        leader: &str,
    ) -> Result<Option<HandshakeResult>> {
        let itself = Address::advertised(leader).is_ok_and(|leader| self.address.is_named(&leader));
        if itself || self.goal.any || self.is_local {
            return self.open_database(session);
        }
        if !leader.is_empty() {
            let answer = ProbeAnswer::Redirect(leader.to_owned());
            return Ok(Some(HandshakeResult::NotLeader(answer)));
        }
        if self.goal.ask_members {
            self.members = Some(session.queue(&Request::cluster())?);
            return Ok(None);
        }
        Ok(Some(HandshakeResult::NotLeader(ProbeAnswer::NoLeader(
            None,
        ))))
    }

    /// Sends all missing requests to the leader at once.
    fn open_database(&mut self, session: &mut Session) -> Result<Option<HandshakeResult>> {
        self.confirmed = true;
        if self.is_local {
            // All servers that read locally are of this class.
            session.assume(ServerClass::D);
        } else if self.goal.database.is_some() && session.class().is_none() {
            session.probe()?;
        }
        if self.goal.database.is_some() {
            // Each time, because an upgrade changes the capabilities.
            let id = dqlite_proto::SIZED_TEXT_CLIENT;
            self.welcome = Some(session.queue(&Request::Client { id })?);
        }
        if self.goal.learn_members {
            self.members = Some(session.queue(&Request::cluster())?);
        }
        if let Some(name) = &self.goal.database {
            self.open = Some(session.queue(&if self.is_local {
                Request::open_locally(name)
            } else {
                Request::open(name)
            })?);
        }
        if self.goal.read_only {
            self.prepare = Some(session.queue(&READ_ONLY)?);
        }
        Ok(self.ready())
    }

    fn ready(&mut self) -> Option<HandshakeResult> {
        let done = self.members.is_none() && self.open.is_none() && self.prepare.is_none();
        done.then(|| HandshakeResult::Ready(self.known_members.take()))
    }

    fn reply(
        &mut self,
        session: &mut Session,
        ticket: Ticket,
        response: Response,
    ) -> Result<Option<HandshakeResult>> {
        match response {
            Response::Servers(members) if self.members == Some(ticket) => {
                self.members = None;
                if !self.confirmed {
                    let answer = ProbeAnswer::NoLeader(Some(members));
                    return Ok(Some(HandshakeResult::NotLeader(answer)));
                }
                self.known_members = Some(members);
            }
            // The session stores the capabilities.
            Response::Welcome { .. } if self.welcome == Some(ticket) => return Ok(None),
            Response::Db { .. } if self.open == Some(ticket) => {
                self.open = None;
                if self.is_local {
                    if !session.capabilities().reads_locally() {
                        return Ok(Some(no_local_reads()));
                    }
                    self.prepare = Some(session.request_position(self.goal.max_age_ms)?);
                }
            }
            Response::Empty if self.is_local && self.prepare == Some(ticket) => {
                self.prepare = None;
                if self.goal.max_age_ms.is_some()
                    && let Some(position) = session.last_position()
                {
                    session.positions().include_earlier_writes(position.index);
                }
            }
            Response::Result { .. } if self.prepare == Some(ticket) => self.prepare = None,
            _ => return Err(unexpected(self.address.as_str())),
        }
        Ok(self.ready())
    }
}

impl Exchange for Handshake {
    type Output = HandshakeResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<HandshakeResult>> {
        match event {
            Event::Reply {
                ticket,
                response: Response::Server { address, .. },
            } if ticket == self.leader => self.leader_named(session, &address),
            Event::Reply { ticket, response } => self.reply(session, ticket, response),
            Event::Failed { failure, .. } if is_at_limit(&failure) => {
                let text = failure.message.escape_debug().to_string();
                let answer = ProbeAnswer::Failed(AttemptKind::TooManyConnections, text);
                Ok(Some(HandshakeResult::NotLeader(answer)))
            }
            // The node is in another cluster than its peers, or has an old copy.
            Event::Failed { ticket, failure }
                if ticket == self.leader && failure.code == Code::BUSY_STALE =>
            {
                if self.goal.any {
                    return self.open_database(session);
                }
                let text = failure.message.escape_debug().to_string();
                let answer = ProbeAnswer::Failed(AttemptKind::NoLeader, text);
                Ok(Some(HandshakeResult::NotLeader(answer)))
            }
            // Only the additional capabilities stay unknown.
            Event::Failed { ticket, .. } if self.welcome == Some(ticket) => Ok(None),
            // The members are optional.
            Event::Failed { ticket, .. } if self.confirmed && self.members == Some(ticket) => {
                self.members = None;
                Ok(self.ready())
            }
            Event::Failed { ticket, .. }
                if self.is_local
                    && self.open == Some(ticket)
                    && !session.capabilities().reads_locally() =>
            {
                Ok(Some(no_local_reads()))
            }
            Event::Failed { ticket, failure } => {
                let verdict = outcome::of_failure(&failure, CALL);
                let address = self.address.as_str();
                if self.open == Some(ticket) && verdict.after != outcome::After::Lost {
                    let error = Error::rejected(address, failure, verdict, CALL);
                    return Ok(Some(HandshakeResult::Rejected(error)));
                }
                let answer = ProbeAnswer::Failed(AttemptKind::Rejected, failure.to_string());
                Ok(Some(HandshakeResult::NotLeader(answer)))
            }
            Event::Rows { .. } => Err(unexpected(self.address.as_str())),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        None
    }

    fn call(&self) -> Call {
        CALL
    }
}

fn is_at_limit(failure: &Failure) -> bool {
    failure.code == Code::NOT_LEADER && failure.message.starts_with(outcome::TOO_MANY_CONNECTIONS)
}

fn no_local_reads() -> HandshakeResult {
    let text = "does not serve local reads".to_owned();
    HandshakeResult::NotLeader(ProbeAnswer::Failed(AttemptKind::NoLocalReads, text))
}

/// The server speaks another protocol.
pub(crate) fn not_dqlite() -> ProbeAnswer {
    let text = "answered with something that is not dqlite".to_owned();
    ProbeAnswer::Failed(AttemptKind::NotDqlite, text)
}

/// The connection ended before the reply was complete.
pub(crate) fn closed(error: &Error) -> ProbeAnswer {
    use std::error::Error as _;
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    let (kind, text) = cause
        .and_then(security::refusal)
        .unwrap_or_else(|| (AttemptKind::Closed, error.to_string()));
    ProbeAnswer::Failed(kind, text)
}
