//! Adds the holder of the write lock to "database is locked". PURE.

use dqlite_health::describe_progress;
use dqlite_proto::activity::SessionInfo;
use dqlite_proto::outcome;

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

pub(super) fn locked_by(holder: &SessionInfo, detail: HolderDetail) -> String {
    let (id, peer) = (holder.id, &holder.peer);
    let who = match (detail, &holder.application) {
        (HolderDetail::Nothing, _) => return outcome::LOCKED.to_owned(),
        (HolderDetail::Activity, _) => "another session".to_owned(),
        (HolderDetail::Identity, Some(name)) => format!("session {id} ({name:?} at {peer})"),
        (HolderDetail::Identity, None) => format!("session {id} ({peer})"),
    };

    // A statement outside a transaction is a transaction of its own.
    let age = holder.transaction_age.unwrap_or(holder.state_age);
    let progress = describe_progress(holder).map(|it| format!(", {it}"));
    format!(
        "{}: {who} holds the write lock; its transaction began {:.1} s ago ({}{})",
        outcome::LOCKED,
        age.as_secs_f64(),
        holder.state,
        progress.unwrap_or_default(),
    )
}
