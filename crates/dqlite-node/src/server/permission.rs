//! Decides which requests a client may send. PURE.

use dqlite_proto::{Code, Failure, Request, RequestKind};
use dqlite_store::Access;
use dqlite_tls::internal::Rights;

use crate::session::failures::failure;

const ONLY_STATEMENTS: &str = "not authorized: the option tls_admin does not name this client, so \
     it can only run statements";

/// What a client may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Permission {
    pub(super) level: Level,
    /// A limited credential narrows the level.
    pub(super) rights: Option<Rights>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// The option `tls_admin` does not name the client.
    Statements,
    /// Also whole databases, and changes of members, roles and weights that do no harm.
    Administration,
    /// Everything: a loop of this node has checked the request already.
    Own,
}

/// What a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Every client may send the request.
    Public,
    /// OPEN decides about the database, and about writes.
    Session,
    /// The request reads or changes the databases that it names, or lists the permitted ones.
    WholeDatabases,
    /// The request reads all databases.
    AllDatabases,
    Cluster,
    /// The request opens a stream between nodes.
    Peer,
}

impl Permission {
    /// Returns true if the client may change the cluster, and see all of its status.
    pub(super) fn administers(&self) -> bool {
        self.level != Level::Statements && self.rights.is_none()
    }

    /// Returns true if the client may back up the whole cluster, and so its revoked names.
    pub(super) fn may_read_all(&self) -> bool {
        self.check_kind(RequestKind::CAPTURE).is_ok()
    }

    pub(super) fn may_read(&self, database: &str) -> bool {
        self.rights.as_ref().is_none_or(|it| it.covers(database))
    }

    pub(super) fn may_write(&self) -> bool {
        self.rights.as_ref().is_none_or(|it| it.may_write)
    }

    pub(super) fn access_on_leader(&self) -> Access {
        if self.may_write() {
            Access::ReadWrite
        } else {
            Access::LeaderReadOnly
        }
    }

    /// Judges a request before its body is decoded.
    pub(super) fn check_kind(&self, kind: RequestKind) -> Result<(), Failure> {
        let rights = self.rights.as_ref();
        match class(kind) {
            Some(Class::Public | Class::Session) => Ok(()),
            Some(Class::Peer) if rights.is_none() => Ok(()),
            _ if self.level == Level::Statements => Err(failure(Code::AUTH, ONLY_STATEMENTS)),
            Some(Class::WholeDatabases) => Ok(()),
            Some(Class::AllDatabases) if rights.is_none_or(|it| it.databases.is_none()) => Ok(()),
            Some(Class::AllDatabases) => Err(denied("does not cover all databases")),
            Some(Class::Cluster) if rights.is_none() => Ok(()),
            Some(Class::Cluster | Class::Peer) => Err(denied("cannot administer the cluster")),
            None => Err(failure(Code::AUTH, "not authorized")),
        }
    }

    /// Judges the databases that a request names.
    pub(super) fn check_databases(&self, request: &Request<'_>) -> Result<(), Failure> {
        match *request {
            Request::Dump { name } | Request::Salvage { name } | Request::BackedUp { name } => {
                self.check_read(name)
            }
            Request::DropDatabase { name } | Request::Restore { name, .. } => {
                self.check_write(name)
            }
            Request::CopyDatabase { source, name, .. } => {
                self.check_read(source).and(self.check_write(name))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_read(&self, database: &str) -> Result<(), Failure> {
        let refusal = || denied(&format!("does not cover the database {database:?}"));
        self.may_read(database).then_some(()).ok_or_else(refusal)
    }

    fn check_write(&self, database: &str) -> Result<(), Failure> {
        self.check_read(database)?;
        let refusal = || denied("is read-only");
        self.may_write().then_some(()).ok_or_else(refusal)
    }
}

/// Returns true for a request that every client may send, or that only nodes send.
pub(super) const fn is_public_or_of_peer(kind: RequestKind) -> bool {
    matches!(class(kind), Some(Class::Public | Class::Peer))
}

/// Returns true for a request that every client may send.
pub(super) const fn is_public(kind: RequestKind) -> bool {
    matches!(class(kind), Some(Class::Public))
}

/// Nobody may send a request that has no class.
const fn class(kind: RequestKind) -> Option<Class> {
    use RequestKind as Kind;
    Some(match kind {
        Kind::LEADER | Kind::CLIENT | Kind::CLUSTER | Kind::DESCRIBE | Kind::STATUS => {
            Class::Public
        }
        Kind::OPEN
        | Kind::PREPARE
        | Kind::FINALIZE
        | Kind::INTERRUPT
        | Kind::EXEC
        | Kind::EXEC_SQL
        | Kind::QUERY
        | Kind::QUERY_SQL
        | Kind::BATCH
        | Kind::POSITION
        | Kind::BARRIER
        | Kind::WAIT
        | Kind::DEFINE
        | Kind::RESUME
        | Kind::OUTCOME
        | Kind::SCOPE
        | Kind::REPEAT
        | Kind::EVIDENCE
        | Kind::MOVE
        | Kind::RETURN => Class::Session,
        Kind::DUMP
        | Kind::SALVAGE
        | Kind::BACKED_UP
        | Kind::DATABASES
        | Kind::DROP_DATABASE
        | Kind::COPY_DATABASE
        | Kind::RESTORE => Class::WholeDatabases,
        Kind::ARCHIVE | Kind::CAPTURE | Kind::PAGES => Class::AllDatabases,
        Kind::ADD
        | Kind::ASSIGN
        | Kind::REMOVE
        | Kind::TRANSFER
        | Kind::WEIGHT
        | Kind::SESSIONS
        | Kind::STATEMENTS
        | Kind::END_SESSION
        | Kind::REVOKE
        | Kind::FORGET_ARCHIVE
        | Kind::CLAIM_ARCHIVE
        | Kind::PIPELINE => Class::Cluster,
        Kind::CONNECT | Kind::HEARTBEAT => Class::Peer,
        _ => return None,
    })
}

fn denied(limit: &str) -> Failure {
    failure(
        Code::AUTH,
        format!("not authorized: the credential {limit}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(databases: Option<&[&str]>, may_write: bool) -> Permission {
        let databases = databases.map(|names| names.iter().map(|&it| it.to_owned()).collect());
        Permission {
            level: Level::Administration,
            rights: Some(Rights {
                databases,
                may_write,
            }),
        }
    }

    fn unlimited(level: Level) -> Permission {
        let rights = None;
        Permission { level, rights }
    }

    /// The names of all requests that the permission refuses.
    fn refused(permission: &Permission) -> String {
        let kinds = (0..=u8::MAX).map(RequestKind);
        let kinds = kinds.filter(|kind| permission.check_kind(*kind).is_err());
        kinds
            .filter_map(RequestKind::name)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn each_request_has_a_class_and_others_are_refused() {
        for kind in (0..=u8::MAX).map(RequestKind) {
            let is_permitted = unlimited(Level::Own).check_kind(kind).is_ok();
            assert_eq!(is_permitted, kind.name().is_some(), "{kind}");
        }
    }

    #[test]
    fn credentials_cannot_administer_or_act_as_nodes() {
        let cluster = "HEARTBEAT CONNECT ADD ASSIGN REMOVE TRANSFER WEIGHT";
        let sessions = "SESSIONS STATEMENTS END_SESSION REVOKE";
        let archive = "FORGET_ARCHIVE CLAIM_ARCHIVE";
        assert_eq!(
            refused(&limited(None, true)),
            format!("{cluster} {sessions} PIPELINE {archive}")
        );
        assert_eq!(
            refused(&limited(Some(&["app"]), true)),
            format!("{cluster} CAPTURE PAGES {sessions} ARCHIVE PIPELINE {archive}")
        );
        assert_eq!(
            refused(&unlimited(Level::Statements)),
            format!(
                "ADD ASSIGN REMOVE DUMP TRANSFER WEIGHT BACKED_UP DROP_DATABASE COPY_DATABASE \
                 RESTORE DATABASES CAPTURE PAGES {sessions} ARCHIVE PIPELINE SALVAGE \
                 {archive}"
            )
        );
    }

    #[test]
    fn whole_databases_need_the_right_to_each_name() {
        let copy = |source, name| Request::CopyDatabase {
            source,
            name,
            replace: 1,
        };
        let restore = |name| Request::Restore {
            name,
            replace: 1,
            bytes: 4096,
            checksum: 0,
            pages: dqlite_proto::ParamsRef::NONE,
        };
        for (request, by_reader, by_writer) in [
            (Request::Dump { name: "a" }, true, true),
            (Request::Dump { name: "A" }, false, false),
            (Request::Salvage { name: "a" }, true, true),
            (Request::Salvage { name: "c" }, false, false),
            (Request::BackedUp { name: "c" }, false, false),
            (Request::DropDatabase { name: "a" }, false, true),
            (Request::DropDatabase { name: "c" }, false, false),
            (copy("a", "b"), false, true),
            (copy("c", "b"), false, false),
            (copy("a", "c"), false, false),
            (restore("a"), false, true),
            (restore("c"), false, false),
        ] {
            let may = |writes| limited(Some(&["a", "b"]), writes).check_databases(&request);
            let found = [false, true].map(|writes| may(writes).is_ok());
            assert_eq!(found, [by_reader, by_writer], "{request:?}");
        }
    }
}
