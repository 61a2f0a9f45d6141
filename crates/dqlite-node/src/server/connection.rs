//! The thread of one connection: reads its requests, and decides who answers them.
//!
//! A panic ends this thread only. It drops the session, which frees the write lock.

use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use dqlite_proto::activity::{SessionInfo, application_in};
use dqlite_proto::encoding::Reader;
use dqlite_proto::framing::{HANDSHAKE, HANDSHAKE_LEGACY};
use dqlite_proto::message::RequestEffect;
use dqlite_proto::transaction_status::TransactionReport;
use dqlite_proto::{
    Code, FRESH_SESSION, Failure, LOCAL_SESSION, NAME_LOCK_HOLDER, RequestKind, Response,
    SIZED_TEXT_CLIENT, outcome,
};
use dqlite_store::Access;
use dqlite_tls::internal::stream::is_handshake;
use dqlite_tls::{Peer, TlsError};

use super::cluster_requests::{Client, no_cluster};
use super::permission::{Level, Permission, is_public_or_of_peer};
use super::registry::{ConnectionPermit, Origin};
use super::{HANDSHAKE_TIMEOUT, Shared, databases, peer_streams};
use crate::channel::{Channel, ClientState, Closed, Request, Socket, Wait};
use crate::session::failures::{failure, malformed, not_leader, refused};
use crate::session::{HolderDetail, Session, check_schema, position};
use crate::status::counters::RefusalReason;
use crate::status::line::LineHandle;

/// A fatal TLS alert that the user's client reports: `no_application_protocol`.
pub(super) const NO_TLS_HERE: [u8; 7] = [21, 3, 3, 0, 2, 2, 120];

/// Why a connection was accepted.
#[derive(Debug)]
pub(super) enum Caller {
    /// It comes from this machine or from `trusted_networks`.
    Trusted,
    Certified(Peer),
    /// It comes from another machine without TLS, whose rights can change.
    Remote(IpAddr),
}

/// Fails if no thread can be started. The status and the log then report that shortage.
pub(super) fn spawn(
    shared: Arc<Shared>,
    socket: Socket,
    place: ConnectionPermit,
    caller: Caller,
) -> io::Result<()> {
    if !place.attach(LineHandle::Socket(socket.handle())) {
        return Ok(());
    }

    let state = Arc::clone(&shared.state);
    let started = start_thread(move || {
        serve(&shared, socket, place, &caller);
    });
    if let Err(reason) = &started {
        *state.thread_failure.lock() = Some((Instant::now(), reason.to_string()));
    }
    started
}

/// Starts a thread that may run SQLite.
pub(super) fn start_thread(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = thread::Builder::new()
        .name("dqlite-client".to_owned())
        .stack_size(dqlite_store::THREAD_STACK_BYTES);
    thread.spawn(work).map(drop)
}

fn serve(
    shared: &Arc<Shared>,
    mut socket: Socket,
    place: ConnectionPermit,
    caller: &Caller,
) -> Option<()> {
    let (certificate, remote) = match caller {
        Caller::Trusted => (None, None),
        Caller::Certified(peer) => (Some(peer), None),
        Caller::Remote(ip) => (None, Some(*ip)),
    };
    let version = handshake(shared, &mut socket)?;
    let (settings, level) = if place.is(Origin::Own) {
        (&shared.own_channels, Level::Own)
    } else if shared.security.may_administrate(certificate) {
        (&shared.sessions.channels, Level::Administration)
    } else {
        (&shared.sessions.channels, Level::Statements)
    };
    let channel = Channel::new(socket, Arc::clone(settings), place.number).ok()?;
    if let Some(replica) = shared.replica() {
        channel.limit_requests(&replica.memory);
    }
    let _listed = certificate.map(|it| shared.certified.add(place.number, it, channel.controls()));
    let client = Client::new(shared, channel, level, certificate, version);
    let introduced = client.serve(&place, remote);
    if introduced.is_err() && place.is(Origin::Dismissed) {
        // With this code, a client repeats an unanswered request on a new connection. No PIPELINE
        // has begun here, because a relay is never dismissed.
        let reason = format!("{}{}", outcome::CLOSED, too_many_connections(shared));
        client.fail(failure(Code::NOT_LEADER, reason));
    }
    let flushed = client.channel.flush();
    client.channel.send_postponed();
    let introduced = flushed.and(introduced).ok()?;
    let socket = Arc::into_inner(client.channel)?.into_socket()?;
    peer_streams::serve(shared, socket, place, (introduced, certificate));
    Some(())
}

/// Reads the version of the protocol.
fn handshake(shared: &Shared, socket: &mut Socket) -> Option<u64> {
    let mut first = [0; 8];
    let read = socket.read_exact(&mut first, Wait::within(Some(HANDSHAKE_TIMEOUT)));
    let version = u64::from_le_bytes(first);
    if read.is_ok() && [HANDSHAKE, HANDSHAKE_LEGACY].contains(&version) {
        return Some(version);
    }
    shared.counters().refuse(RefusalReason::Handshake);
    if is_handshake(&first) && !socket.has_tls() {
        let from = socket.handle().peer_addr().ok();
        let reason = "peer has a secret or a certificate, and this node has none";
        let from = from.and_then(|address| address.as_socket());
        shared
            .logged
            .refused_handshake(from, &TlsError::new(reason));
        socket.write_all(&NO_TLS_HERE).ok()?;
    }
    None
}

impl Client<'_> {
    /// Answers requests until another node introduces itself.
    fn serve(
        &self,
        place: &ConnectionPermit,
        remote: Option<IpAddr>,
    ) -> Result<peer_streams::Introduction, Closed> {
        let (request, mut state) = (&mut Request::default(), ClientState::New);
        let mut for_next_statement = None;
        while !place.is(Origin::Dismissed) {
            self.channel.receive(request, state)?;
            if let Some(ip) = remote
                && let Err(why) = self.shared.check_trusted(ip, request.kind(), &request.body)
            {
                self.channel.refuse(RefusalReason::Untrusted, why);
                return Err(Closed);
            }

            let is_first = state == ClientState::New;
            if let Some(introduction) = peer_streams::Introduction::of(request, is_first) {
                return match self.permission.check_kind(request.kind()) {
                    Ok(()) => Ok(introduction),
                    Err(why) => {
                        self.channel.refuse(RefusalReason::Denied, why);
                        Err(Closed)
                    }
                };
            }
            if !is_public_or_of_peer(request.kind())
                && let Err(why) = self.check_not_revoked()
            {
                self.channel.refuse(RefusalReason::Denied, why);
                return Err(Closed);
            }
            match request.kind() {
                RequestKind::OPEN | RequestKind::DUMP | RequestKind::SALVAGE
                    if !place.become_client() =>
                {
                    self.turn_away();
                }
                RequestKind::OPEN => {
                    let sessions = &self.shared.trust.sessions;
                    let _listed =
                        remote.map(|ip| sessions.add(place.number, ip, self.channel.controls()));
                    for_next_statement = self.open(place, request)?;
                }
                RequestKind::PIPELINE => self.answer_relay(place, request)?,
                RequestKind::CLIENT if request.body == SIZED_TEXT_CLIENT.to_le_bytes() => {
                    self.channel.allow_sized_text();
                    self.answer(request)?;
                }
                kind if kind.effect() == Some(RequestEffect::Statement)
                    && let Some(failure) = for_next_statement.take() =>
                {
                    self.fail(failure);
                }
                kind if Session::answers(kind) => {
                    place.while_busy(|| self.answer_without_database(request));
                }
                _ => place.while_busy(|| self.answer(request))?,
            }
            state = ClientState::NoDatabase;
        }
        Err(Closed)
    }

    /// Answers a PIPELINE. A client without the right to send one must not take a relay's place.
    fn answer_relay(&self, place: &ConnectionPermit, request: &Request) -> Result<(), Closed> {
        if self.permission.check_kind(request.kind()).is_err() || place.become_relay() {
            return self.answer(request);
        }

        self.shared.counters().refuse(RefusalReason::Connections);
        let why = "the leader has too many connections that relay SQL over HTTP";
        self.channel.reply(&dqlite_http::refuse_link(why));
        Ok(())
    }

    /// Refuses a client beyond the limit. The code makes every driver try again on a new
    /// connection. This one stays open, because a reset could overtake the reply.
    fn turn_away(&self) {
        let reason = too_many_connections(self.shared);
        if self.shared.logged.is_due(&reason) {
            tracing::warn!("clients are refused: {reason}");
        }
        let why = failure(Code::NOT_LEADER, reason);
        self.channel.refuse(RefusalReason::Connections, why);
    }

    /// Refuses a live query beyond their share. The caller ends its session.
    ///
    /// The failure must not tell of that end, and the connection stays open: a driver that loses
    /// its session in a wait connects again at once, and reports nothing. It learns of the end with
    /// its next request.
    fn turn_away_live_query(&self, place: &ConnectionPermit) {
        let registry = &self.shared.registry;
        let reason = format!(
            "the node has {} live queries, which is half of its max_connections = {}; close live \
             queries, let one serve many users, or raise max_connections",
            registry.max_live_queries(),
            registry.max_clients()
        );
        if self.shared.logged.is_due(&reason) {
            tracing::warn!("live queries are refused: {reason}");
        }

        // The program may keep the refused query, which must not keep a writer's place.
        place.become_visitor();
        self.channel
            .refuse(RefusalReason::Connections, refused(reason));
    }

    /// Opens a database, and answers all requests until its session is over.
    ///
    /// Returns the failure of a PREPARE that has ended the session for good. The client may drop
    /// it, so the next statement must get it too. "No database opened" would make the client
    /// repeat that statement, in a new database if its own was dropped.
    fn open(
        &self,
        place: &ConnectionPermit,
        request: &mut Request,
    ) -> Result<Option<Failure>, Closed> {
        let Opening {
            name,
            access,
            application,
            holder_detail,
        } = match opening_of(&request.body, &self.permission) {
            Ok(opening) => opening,
            Err((reason, why)) => {
                self.channel.refuse(reason, why);
                return Ok(None);
            }
        };
        let settings = &self.shared.sessions;
        let replica = self.shared.replica().ok_or_else(no_cluster);
        let opened =
            replica.and_then(|it| Ok((settings.connect(&it, &self.channel, &name, access)?, it)));
        let Ok((connection, replica)) = opened.map_err(|why| self.fail(why)) else {
            return Ok(None);
        };
        self.channel
            .reply_with_report(&Response::Db { id: 0 }, TransactionReport::IDLE);
        let mut info = SessionInfo::default();
        (info.database, info.application) = (name, application);
        let mut session = Session::new(
            settings,
            &replica,
            &self.channel,
            &connection,
            self.list(&replica, info, Some(&connection)),
            holder_detail,
        );

        // A live query keeps its permit between two waits, or a new one could displace it.
        let mut live_query = None;
        loop {
            self.channel.receive(request, session.client_state())?;
            if request.kind() == RequestKind::WAIT
                && live_query.is_none()
                && session.is_live_query(request)
            {
                live_query = self.shared.registry.admit_live_query();
                if live_query.is_none() {
                    self.turn_away_live_query(place);
                    return Ok(None);
                }
            }

            match request.kind() {
                RequestKind::OPEN if connection.has_lost_leadership() => {
                    self.fail(not_leader());
                    return Ok(None);
                }
                RequestKind::OPEN => {
                    let why = failure(Code::BUSY, outcome::ALREADY_OPEN);
                    self.channel.refuse(RefusalReason::SecondOpen, why);
                }
                kind if !Session::answers(kind) => self.answer(request)?,
                kind => {
                    if let ControlFlow::Break(failure) = session.answer(request) {
                        let is_kept = kind == RequestKind::PREPARE && failure.has_ended_session();
                        return Ok(is_kept.then_some(failure));
                    }
                }
            }
        }
    }

    fn answer_without_database(&self, request: &Request) {
        let Some(replica) = self.shared.replica() else {
            return self.fail(no_cluster());
        };
        if let Err(why) = check_schema(request) {
            return self.fail(why);
        }
        match request.kind() {
            // A broken connection shows at the next request.
            RequestKind::POSITION => drop(self.channel.send(&position(&replica).to_message())),
            RequestKind::FINALIZE => self.fail(failure(Code::NOTFOUND, outcome::NO_DATABASE)),
            _ if !replica.raft.status().is_elected() => self.fail(not_leader()),
            _ => self.fail(failure(Code::NOTFOUND, outcome::NO_DATABASE)),
        }
    }
}

pub(super) fn too_many_connections(shared: &Shared) -> String {
    let limit = shared.registry.max_clients();
    format!(
        "{} (max_connections = {limit})",
        outcome::TOO_MANY_CONNECTIONS
    )
}

/// What an OPEN asks for, as far as the client may have it.
struct Opening {
    name: String,
    access: Access,
    application: Option<String>,
    holder_detail: HolderDetail,
}

fn opening_of(body: &[u8], permission: &Permission) -> Result<Opening, (RefusalReason, Failure)> {
    let mut body = Reader::new(body);
    let fields = body.text().and_then(|name| Ok((name, body.u64()?)));
    let (name, flags) = fields
        .map_err(malformed)
        .and_then(|(name, flags)| Ok((databases::checked_name(name)?, flags)))
        .map_err(|why| (RefusalReason::DatabaseName, why))?;
    let permitted = permission.check_read(name);
    permitted.map_err(|why| (RefusalReason::Denied, why))?;
    let access = match flags {
        LOCAL_SESSION => Access::ReadOnly,
        FRESH_SESSION => Access::Fresh,
        _ => permission.access_on_leader(),
    };
    let holder_detail = match flags {
        NAME_LOCK_HOLDER if permission.administers() => HolderDetail::Identity,
        NAME_LOCK_HOLDER => HolderDetail::Activity,
        _ => HolderDetail::Nothing,
    };

    Ok(Opening {
        name: name.to_owned(),
        access,
        application: body.text().ok().and_then(application_in),
        holder_detail,
    })
}
