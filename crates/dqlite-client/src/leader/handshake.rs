//! The first requests on a new connection. The transports move the bytes.
//!
//! ```text
//! handshake, LEADER  ->  another address    the result is a redirect
//!                    ->  no leader          CLUSTER if requested, then "no leader"
//!                    ->  its own address    capability probes, CLUSTER, OPEN, then ready
//!
//! local reads: CLIENT, OPEN  ->  POSITION, which waits for what the reads need, then ready
//! ```
//!
//! The near node, and a known leader that is one of our nodes, get all requests together with
//! LEADER. If that node names another leader, the replies after that one are not read.

use std::fmt::Display;

use dqlite_proto::activity;
use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::{
    Code, Event, FRESH_SESSION, Failure, LOCAL_SESSION, NAME_LOCK_HOLDER, NodeInfo, ParamsRef,
    Request, RequestKind, Response, ServerClass, Session, Ticket,
};

use super::probe_error::{ProbeError, ProbeResult};
use crate::address::Address;
use crate::config::Config;
use crate::discovery::search::ProbeAnswer;
use crate::error::{AttemptKind, Error, Result};
use crate::transport::exchange::{Exchange, unexpected};
use crate::transport::socket::Targets;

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
    /// Connect only to an address of this machine.
    pub(crate) stays_on_machine: bool,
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
        stays_on_machine: false,
    };

    /// The socket addresses of a host to which a probe may connect.
    pub(super) fn permitted(&self, mut targets: Targets) -> Targets {
        targets.retain(|target| !self.stays_on_machine || target.is_on_this_machine());
        targets
    }
}

/// `None` while the handshake goes on.
type Progress = Result<Option<ProbeResult<()>>>;

/// A handshake in progress.
#[derive(Debug)]
pub(crate) struct Handshake {
    config: Config,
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
    /// True once the requests after LEADER are queued.
    has_asked: bool,
    /// True if the session reads the memory of the server, leader or not.
    is_local: bool,
}

const CALL: RequestContext = RequestContext {
    effect: Effect::Read,
    in_transaction: false,
    one_query: false,
};

const READ_ONLY: Request<'_> = Request::ExecSql {
    sql: "PRAGMA query_only = ON",
    params: ParamsRef::NONE,
};

impl Handshake {
    /// Creates the session with a server, and queues the first request.
    pub(crate) fn start(
        config: &Config,
        address: &Address,
        goal: HandshakeGoal,
    ) -> Result<(Self, Session)> {
        let mut session = config.session(address);
        let mut handshake = Self {
            is_local: session.is_local() && goal.database.is_some(),
            config: config.clone(),
            address: address.clone(),
            goal,
            leader: session.queue(&Request::Leader)?,
            welcome: None,
            members: None,
            open: None,
            prepare: None,
            known_members: None,
            confirmed: false,
            has_asked: false,
        };

        // An upstream server that does not lead may create the database of an OPEN.
        let is_known =
            session.capabilities().has_status() && config.leader().as_ref() == Some(address);
        if handshake.goal.database.is_some() && (is_known || session.is_near()) {
            handshake.queue_requests(&mut session)?;
        }
        Ok((handshake, session))
    }

    fn leader_named(&mut self, session: &mut Session, leader: &str) -> Progress {
        let is_own = |it: Address| self.address.is_named(&it) || self.address.has_become(&it);
        let itself = Address::advertised(leader).is_ok_and(is_own);
        if itself && session.is_near() {
            // The first transaction of a process would otherwise move from this node to itself.
            self.config.remember(&self.address);
        }
        if itself || self.goal.any || self.is_local {
            return self.open_database(session);
        }
        if !leader.is_empty() {
            let answer = ProbeAnswer::Redirect(leader.to_owned());
            return Ok(Some(Err(ProbeError::Answered(answer))));
        }
        if self.goal.ask_members && !self.has_asked {
            self.members = Some(session.queue(&Request::cluster())?);
            return Ok(None);
        }
        let answer = ProbeAnswer::NoLeader(None);
        Ok(Some(Err(ProbeError::Answered(answer))))
    }

    /// Goes on with a server that suits the goal.
    fn open_database(&mut self, session: &mut Session) -> Progress {
        self.confirmed = true;
        if !self.goal.any && !self.is_local {
            // Callers that wait for this search need not wait for the OPEN.
            self.config.leader_cache.found(&self.address);
        }

        if !self.has_asked {
            self.queue_requests(session)?;
        }
        Ok(self.ready(session))
    }

    /// Queues all missing requests at once.
    fn queue_requests(&mut self, session: &mut Session) -> Result<()> {
        self.has_asked = true;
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
            let vfs = self
                .config
                .application_name
                .as_deref()
                .map(activity::vfs_of);
            let flags = match (session.is_near(), self.is_local) {
                (true, _) => FRESH_SESSION,
                (false, true) => LOCAL_SESSION,
                (false, false) => NAME_LOCK_HOLDER,
            };
            self.open = Some(session.queue(&Request::Open {
                name,
                flags,
                vfs: vfs.as_deref().unwrap_or_default(),
            })?);
        }
        if self.goal.read_only {
            self.prepare = Some(session.queue(&READ_ONLY)?);
        }
        Ok(())
    }

    /// Ends the handshake if no reply is missing, and stores what the server has told.
    fn ready(&mut self, session: &Session) -> Option<ProbeResult<()>> {
        if self.members.or(self.open).or(self.prepare).is_some() {
            return None;
        }
        let members = self.known_members.take();
        self.config.connected(&self.address, session, members);
        Some(Ok(()))
    }

    fn reply(&mut self, session: &mut Session, ticket: Ticket, response: Response) -> Progress {
        match response {
            Response::Servers(members) if self.members == Some(ticket) => {
                self.members = None;
                if !self.confirmed {
                    let answer = ProbeAnswer::NoLeader(Some(members));
                    return Ok(Some(Err(ProbeError::Answered(answer))));
                }
                self.known_members = Some(members);
            }
            // The session stores the capabilities.
            Response::Welcome { .. } if self.welcome == Some(ticket) => return Ok(None),
            Response::Db { .. } if self.open == Some(ticket) => {
                self.open = None;
                if session.is_near() {
                    if !session.capabilities().supports(RequestKind::SCOPE) {
                        return Ok(Some(no_local_reads()));
                    }
                } else if self.is_local {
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
        Ok(self.ready(session))
    }
}

impl Exchange for Handshake {
    type Output = ProbeResult<()>;

    fn event(&mut self, session: &mut Session, event: Event) -> Progress {
        match event {
            Event::Reply {
                ticket,
                response: Response::Server { address, .. },
            } if ticket == self.leader => self.leader_named(session, &address),
            Event::Reply { ticket, response } => self.reply(session, ticket, response),
            Event::Failed { failure, .. } if is_at_limit(&failure) => {
                let text = failure.message.escape_debug();
                Ok(Some(failed(AttemptKind::TooManyConnections, text)))
            }
            // Everybody whom a node lets in may ask for the leader.
            Event::Failed { ticket, failure }
                if ticket == self.leader && failure.code == Code::AUTH =>
            {
                self.config.leader_cache.named_hosts.note_refusal();
                let text = failure.message.escape_debug();
                Ok(Some(failed(AttemptKind::NotTrusted, text)))
            }
            // The node is in another cluster than its peers, or has an old copy.
            Event::Failed { ticket, failure }
                if ticket == self.leader && failure.code == Code::BUSY_STALE =>
            {
                if self.goal.any {
                    return self.open_database(session);
                }
                let text = failure.message.escape_debug();
                Ok(Some(failed(AttemptKind::NoLeader, text)))
            }
            // Only the additional capabilities stay unknown.
            Event::Failed { ticket, .. } if self.welcome == Some(ticket) => Ok(None),
            // The members are optional.
            Event::Failed { ticket, .. } if self.confirmed && self.members == Some(ticket) => {
                self.members = None;
                Ok(self.ready(session))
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
                if self.open == Some(ticket) && verdict.after != outcome::SessionAfter::Lost {
                    let error = Error::rejected(address, failure, verdict, CALL);
                    return Ok(Some(Err(ProbeError::Fatal(error))));
                }
                Ok(Some(failed(AttemptKind::Rejected, failure)))
            }
            Event::Rows { .. } => Err(unexpected(self.address.as_str())),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        None
    }

    fn call(&self) -> RequestContext {
        CALL
    }
}

fn is_at_limit(failure: &Failure) -> bool {
    failure.code == Code::NOT_LEADER && failure.message.starts_with(outcome::TOO_MANY_CONNECTIONS)
}

fn failed(kind: AttemptKind, text: impl Display) -> ProbeResult<()> {
    Err(ProbeError::failed(kind, text))
}

fn no_local_reads() -> ProbeResult<()> {
    failed(AttemptKind::NoLocalReads, "does not serve local reads")
}
