//! Answers the requests that need no open database.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_proto::activity::SessionInfo;
use dqlite_proto::framing::{HANDSHAKE_LEGACY, Limits};
use dqlite_proto::message::RequestError;
use dqlite_proto::{
    Capabilities, Code, Failure, Metadata, NodeInfo, Request, RequestKind, Response, Role, activity,
};
use dqlite_store::Connection;
use dqlite_tls::Peer;
use dqlite_tls::internal::{Holder, Revocations as _};

use super::permission::{Level, Permission};
use super::{
    Backend, Shared, capture, databases, dump, http, membership_changes, revoke, status_request,
};
use crate::archive;
use crate::archive::page_source::PageSource;
use crate::channel::{self, Channel, Closed};
use crate::peer::affiliation::Standing;
use crate::replica::Replica;
use crate::session::failures::{failure, malformed};
use crate::status::counters::RefusalReason;
use crate::status::sessions::{Handles, Listed};

/// The database in the session of an archiver.
const ALL_DATABASES: &str = "*";

/// One connected client.
pub(super) struct Client<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) channel: Arc<Channel>,
    pub(super) permission: Permission,
    pub(super) certificate: Option<Holder>,
    /// The version of the protocol.
    pub(super) version: u64,
    /// Only an archiver has one.
    pub(super) page_source: RefCell<Option<PageSource>>,
    /// The session of a client that copies databases, and the name of its request.
    pub(super) copying: RefCell<Option<(Listed<'a>, &'static str)>>,
}

impl<'a> Client<'a> {
    pub(super) fn new(
        shared: &'a Arc<Shared>,
        channel: Channel,
        level: Level,
        certificate: Option<&Peer>,
        version: u64,
    ) -> Self {
        let rights = certificate.and_then(Peer::rights);
        let holder = certificate.map(Peer::holder);
        if let Some(holder) = &holder
            && shared.state.credentials.note(holder)
        {
            let (name, peer) = (holder.facts.shown_name(), channel.controls().1.peer());
            tracing::info!("first connection of {name:?}, from {peer}");
        }

        Self {
            shared,
            channel: Arc::new(channel),
            permission: Permission { level, rights },
            version,
            certificate: holder,
            page_source: RefCell::default(),
            copying: RefCell::default(),
        }
    }

    /// A member that was down lets a client pass the handshake before it has learnt what was
    /// revoked meanwhile. So the first request for data waits for that.
    ///
    /// The handshake itself cannot wait: members that start together ask each other.
    pub(super) fn check_not_revoked(&self) -> Result<(), Failure> {
        let Some(certificate) = &self.certificate else {
            return Ok(());
        };
        if certificate.facts.is_made_from_secret() {
            return Ok(());
        }

        let revocations = &self.shared.state.revocations;
        revocations.wait_until_informed();
        if !revocations.refused().contains(certificate) {
            return Ok(());
        }

        let name = certificate.facts.shown_name();
        let text = format!("not authorized: {name:?} is revoked");
        Err(failure(Code::AUTH, text))
    }

    pub(super) fn fail(&self, failure: Failure) {
        self.channel.reply(&Response::Failure(failure));
    }

    pub(super) fn answer(&self, request: &channel::Request) -> Result<(), Closed> {
        let decoded = match self.check(request) {
            Ok(decoded) => decoded,
            Err((reason, why)) => {
                self.channel.refuse(reason, why);
                // The bytes after it belong to raft's protocol.
                let is_last = request.kind() == RequestKind::CONNECT;
                return if is_last {
                    self.channel.flush().and(Err(Closed))
                } else {
                    Ok(())
                };
            }
        };

        let is_copying = self.list_copying(&decoded);
        let set_active = |is_active| {
            if is_copying && let Some((session, _)) = &*self.copying.borrow() {
                session.set_active(is_active);
            }
        };
        set_active(true);
        let answered = self.run(decoded);
        set_active(false);
        answered
    }

    /// Adds a session of this client to the list for operators.
    pub(super) fn list(
        &self,
        replica: &Replica,
        mut info: SessionInfo,
        connection: Option<&Connection>,
    ) -> Listed<'a> {
        let (orders, line) = self.channel.controls();
        (info.node, info.peer) = (replica.own.address.clone(), line.peer());
        info.credential = self
            .certificate
            .as_ref()
            .map(|it| it.facts.shown_name().to_owned());

        let handles = Handles {
            orders,
            line,
            lock: connection.and_then(Connection::lock_probe),
            progress: connection.map_or_default(Connection::progress_probe),
        };
        self.shared.state.sessions.add(info, handles)
    }

    /// Returns true if the request reads or replaces data without an open database. The client is
    /// then a session until it disconnects, so that an operator also finds it between its requests.
    fn list_copying(&self, request: &Request<'_>) -> bool {
        let (database, work) = match *request {
            Request::Dump { name } => (name, "DUMP"),
            Request::Salvage { name } => (name, "SALVAGE"),
            Request::CopyDatabase { source, .. } => (source, "COPY_DATABASE"),
            Request::Restore { name, .. } => (name, "RESTORE"),
            Request::Capture { .. } | Request::Pages { .. } => (ALL_DATABASES, "CAPTURE"),
            _ => return false,
        };
        let Some(replica) = self.shared.replica() else {
            return false;
        };

        // The name is not checked yet, and may be as long as a request.
        let database = &database[..database.floor_char_boundary(Limits::DATABASE_NAME_MAX)];
        let mut copying = self.copying.borrow_mut();
        let is_listed = matches!(
            &*copying,
            Some((session, listed)) if session.database() == database && *listed == work
        );
        if !is_listed {
            let mut info = SessionInfo::default();
            (info.database, info.statement) = (database.to_owned(), Some(work.to_owned()));
            *copying = Some((self.list(&replica, info, None), work));
        }
        true
    }

    /// Answers a request that the client may send.
    fn run(&self, decoded: Request<'_>) -> Result<(), Closed> {
        let sessions = &self.shared.state.sessions;
        let response = match (decoded, self.shared.replica()) {
            (Request::Client { id }, _) => return self.welcome(id),
            (Request::Interrupt, _) => Response::Empty,
            (Request::Leader, replica) => self.leader(replica.as_deref()),
            (Request::Cluster { format }, _) => self.members(format),
            (Request::Status { commit_timeout_ms }, replica) => {
                let permission = &self.permission;
                let commit_timeout = Duration::from_millis(commit_timeout_ms);
                status_request::answer(self.shared, replica.as_deref(), commit_timeout, permission)
            }
            (Request::Sessions, _) => activity::encode(&sessions.list()),
            (Request::Statements, _) => activity::encode(&sessions.statements.list()),
            (Request::EndSession { id, kill }, _) => self.end_session(id, kill != 0),
            (request @ Request::Pipeline { .. }, _) => {
                return http::answer(self.shared, &self.channel, &request);
            }
            (_, None) => Response::Failure(no_cluster()),
            (Request::Dump { name }, Some(replica)) => {
                return dump::send(
                    &self.channel,
                    &replica,
                    name,
                    self.shared.sessions.max_reply_bytes,
                );
            }
            (Request::Salvage { name }, Some(replica)) => {
                return dump::salvage(&self.channel, &replica, name);
            }
            (Request::Databases, Some(replica)) => databases::list(&replica, &self.permission),
            (
                request @ (Request::DropDatabase { .. }
                | Request::CopyDatabase { .. }
                | Request::Restore { .. }),
                Some(replica),
            ) => databases::change(self.shared, &self.channel, &replica, &request)?,
            (Request::Capture { archived_ms }, Some(replica)) => {
                capture::capture(&mut self.page_source(replica), archived_ms)
            }
            (Request::Archive { place }, Some(replica)) => {
                let is_limited = !self.permission.administers();
                self.page_source(replica).name_archive(place, is_limited);
                Response::Empty
            }
            (Request::Pages { name, numbers }, Some(replica)) => {
                capture::pages(&mut self.page_source(replica), name, numbers)
            }
            (Request::Revoke { name, undo }, Some(replica)) => {
                let caller = self.certificate.as_ref().map(|it| &it.facts);
                match revoke::run(self.shared, &replica, caller, name, undo == 0) {
                    Ok(()) => Response::Empty,
                    Err(why) => Response::Failure(why),
                }
            }
            (Request::ForgetArchive, Some(replica)) => match archive::record::forget(&replica) {
                Ok(()) => Response::Empty,
                Err(why) => Response::Failure(why),
            },
            (Request::ClaimArchive, Some(replica)) => archive::record::claim(&replica)
                .map_or_else(Response::Failure, |()| Response::Empty),
            (request, Some(replica)) => self.administrate(&request, &replica),
        };
        self.channel.reply(&response);
        Ok(())
    }

    fn check<'r>(
        &self,
        request: &'r channel::Request,
    ) -> Result<Request<'r>, (RefusalReason, Failure)> {
        let kind = request.kind();
        let invalid = |what: &str| (RefusalReason::Malformed, failure(Code::DQLITE_PARSE, what));
        let denied = |why| (RefusalReason::Denied, why);
        match kind {
            RequestKind::CONNECT => return Err(invalid("unexpected CONNECT")),
            _ if kind.reply().is_none() => return Err(invalid("unrecognized request type")),
            _ if request.schema != 0 => return Err(invalid("unrecognized schema version")),
            _ => self.permission.check_kind(kind).map_err(denied)?,
        }
        match Request::decode(request.header(), &request.body) {
            Ok(Request::Describe { format: 1.. }) => Err(invalid("unrecognized format version")),
            Ok(Request::Cluster { format: 2.. }) => Err(invalid("unrecognized cluster format")),
            Ok(decoded) => (self.permission.check_databases(&decoded))
                .map(|()| decoded)
                .map_err(denied),
            Err(_) if kind == RequestKind::ASSIGN => Err((
                RefusalReason::Membership,
                failure(Code::ERROR, "server role is not valid"),
            )),
            Err(_) if kind == RequestKind::DUMP => Err((RefusalReason::Dump, dump::not_found())),
            Err(RequestError::Malformed(error)) => {
                Err((RefusalReason::Malformed, malformed(error)))
            }
            Err(RequestError::Frame(_)) => Err(invalid("unrecognized request type")),
        }
    }

    fn end_session(&self, id: u64, kills: bool) -> Response {
        let sessions = &self.shared.state.sessions;
        let (done, verb) = if kills {
            (sessions.kill(id), "killed")
        } else {
            (sessions.cancel(id), "cancelled")
        };
        if done.is_some_and(|it| it || kills) {
            tracing::warn!("an administrator has {verb} session {id}");
        }
        activity::encode(done.as_slice())
    }

    fn page_source(&self, replica: Arc<Replica>) -> RefMut<'_, PageSource> {
        let new = || PageSource::new(replica, &self.shared.sessions.runtime);
        RefMut::map(self.page_source.borrow_mut(), |page_source| {
            page_source.get_or_insert_with(new)
        })
    }

    fn welcome(&self, client: u64) -> Result<(), Closed> {
        self.channel
            .send(&Capabilities::NODE.welcome_message(client))
    }

    /// A node that disagrees with its peers says so, because every client shows this failure.
    fn leader(&self, replica: Option<&Replica>) -> Response {
        let standing = replica.map(|replica| replica.affiliation.standing());
        if let Some(why) = standing.as_ref().and_then(Standing::refusal) {
            return Response::Failure(failure(Code::BUSY_STALE, why));
        }
        let (id, address) = replica.and_then(Replica::known_leader).unwrap_or_default();
        if self.version == HANDSHAKE_LEGACY {
            return Response::ServerLegacy { address };
        }
        Response::Server { id, address }
    }

    fn members(&self, format: u64) -> Response {
        let mut members = match &*self.shared.backend.borrow() {
            Backend::Bootstrap { intent } => {
                return Response::Servers(intent.iter().cloned().collect());
            }
            Backend::Running(replica) => replica.members(),
        };
        if format == 0 {
            let without_role = |NodeInfo { id, address, .. }| (id, address);
            return Response::Addresses(members.into_iter().map(without_role).collect());
        }
        if members.is_empty() && self.permission.level != Level::Own {
            members.clone_from(&self.shared.known_members.lock());
        }
        Response::Servers(members)
    }

    fn administrate(&self, request: &Request<'_>, replica: &Replica) -> Response {
        use dqlite_raft::{Change, Peer};
        let assign = |id, role| Change::Assign(id, crate::storage::raft_log::raft_role(role));
        let change = match *request {
            Request::Weight { weight } => {
                replica.weight.store(weight, Ordering::Relaxed);
                return Response::Empty;
            }
            Request::BackedUp { name } => {
                if replica.store.stored_state(name).is_some() {
                    let now = crate::time::unix_ms() / 1000;
                    replica.backups.record(name, now);
                }
                return Response::Empty;
            }
            Request::Add { id, address } => Change::Add(Peer {
                id,
                address: address.to_owned(),
            }),
            Request::Assign { id, role } => assign(id, role),
            Request::Promote { id } => assign(id, Role::Voter),
            Request::Remove { id } => Change::Remove(id),
            Request::Transfer { id } => Change::Transfer(id),
            _ => {
                let (failure_domain, weight) = (
                    replica.failure_domain,
                    replica.weight.load(Ordering::Relaxed),
                );
                return Response::Metadata(Metadata {
                    failure_domain,
                    weight,
                });
            }
        };
        // Earlier replies must not wait for a promotion. A broken connection shows later.
        let _ = self.channel.flush();
        let is_checked = self.permission.level == Level::Own;
        let changed = membership_changes::run(self.shared, replica, change, is_checked);
        self.shared
            .sessions
            .runtime
            .block_on(changed)
            .map_or_else(Response::Failure, |()| Response::Empty)
    }
}

pub(super) fn no_cluster() -> Failure {
    failure(Code::NOT_LEADER, "not leader: this node has no cluster yet")
}
