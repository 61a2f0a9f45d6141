//! Adds the holder of the write lock to "database is locked". PURE.

use dqlite_health::describe_progress;
use dqlite_proto::outcome;

use crate::status::sessions::LockHolder;

/// What a client learns about the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderDetail {
    /// The client has not asked for it, and gets SQLite's message.
    Nothing,
    /// The client may not list sessions, so it learns only the holder's state, age and progress.
    Activity,
    /// Also the id, the application and the address.
    Identity,
}

pub(super) fn locked_by(holder: &LockHolder, detail: HolderDetail) -> String {
    let LockHolder { session, held_for } = holder;
    let (id, peer) = (session.id, &session.peer);
    let who = match (detail, &session.application) {
        (HolderDetail::Nothing, _) => return outcome::LOCKED.to_owned(),
        (HolderDetail::Activity, _) => "another session".to_owned(),
        (HolderDetail::Identity, Some(name)) => format!("session {id} ({name:?} at {peer})"),
        (HolderDetail::Identity, None) => format!("session {id} ({peer})"),
    };

    // A statement outside a transaction is a transaction of its own.
    let age = session.transaction_age.unwrap_or(session.state_age);
    let progress = describe_progress(session).map(|it| format!(", {it}"));
    format!(
        "{}: {who} holds the write lock; its transaction began {:.1} s ago ({}{}), and has had the \
         lock for {:.1} s",
        outcome::LOCKED,
        age.as_secs_f64(),
        session.state,
        progress.unwrap_or_default(),
        held_for.as_secs_f64(),
    )
}
