//! Code that was written against commit `2f010bc`, and must keep compiling.

use dqlite::proto::{Request, Response};

/// These moved to another crate, where `cargo semver-checks` does not follow them.
#[expect(unused_imports, reason = "the names only have to exist")]
mod moved {
    use dqlite::control::exit::{
        ADDRESS_TAKEN, BUG, CLEAN, CONFIG, DAMAGED, DISK_FULL, IDENTITY, LOCKED, NO_ENGINE,
        REMOVED, TLS, WATCHDOG,
    };
    use dqlite::control::{
        Answer, App, FromNode, HandedOver, LINE_BYTES_MAX, Member, Missing, Received, Refusal,
        Role, RoleChange, Stage, State, ToNode, Tried, Unreadable, VERSION, read, write,
    };
    use dqlite::{Complaint, InitialState, LogLevel, OnDamage, TlsVersion, TwoNode};
}

#[test]
fn requests_can_be_matched_exhaustively() {
    let name = match Request::open("app") {
        Request::Open { name, .. } | Request::Dump { name } => Some(name),
        Request::Leader
        | Request::Client { .. }
        | Request::Heartbeat { .. }
        | Request::Prepare { .. }
        | Request::Exec { .. }
        | Request::Query { .. }
        | Request::Finalize { .. }
        | Request::ExecSql { .. }
        | Request::QuerySql { .. }
        | Request::Interrupt
        | Request::Connect { .. }
        | Request::Add { .. }
        | Request::Assign { .. }
        | Request::Remove { .. }
        | Request::Cluster { .. }
        | Request::Transfer { .. }
        | Request::Describe { .. }
        | Request::Weight { .. }
        | Request::Promote { .. } => None,
    };
    assert_eq!(name, Some("app"));
}

#[test]
fn replies_can_be_matched_exhaustively() {
    let response = Response::Db { id: 7 };
    let id = match response {
        Response::Db { id } | Response::Stmt { id, .. } => Some(id),
        Response::Failure(_)
        | Response::Server { .. }
        | Response::ServerLegacy { .. }
        | Response::Welcome { .. }
        | Response::Servers(_)
        | Response::Addresses(_)
        | Response::Result { .. }
        | Response::Rows(_)
        | Response::Empty
        | Response::Files(_)
        | Response::Metadata(_) => None,
    };
    assert_eq!(id, Some(7));
}
