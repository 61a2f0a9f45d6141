//! Adds the holder of a lock to "database is locked". PURE.

use dqlite_health::describe_progress;
use dqlite_proto::activity::SessionInfo;
use dqlite_proto::outcome;
use dqlite_store::ObstacleKind;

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
    let who = who(session, detail);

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

/// The same for a wait beside row locks. `own_id` is that of the session that has failed.
pub(super) fn blocked_by(
    own_id: u64,
    other: &SessionInfo,
    kind: ObstacleKind,
    detail: HolderDetail,
) -> String {
    let (locked, who) = (outcome::LOCKED, who(other, detail));
    let cause = match (kind, other.waits_for) {
        (ObstacleKind::Deadlock, _) => {
            return format!(
                "{locked}: deadlock: this session ({own_id}) and {who} wait for each other's rows; \
                 this transaction was rolled back, so run it again, and lock rows in one order"
            );
        }
        (ObstacleKind::Row, _) => "has locked a row that this statement needs".to_owned(),
        (ObstacleKind::Holder, _) => {
            "has locked rows, and this statement needs the write lock for itself".to_owned()
        }
        (ObstacleKind::WholeLockRequest, Some(holder @ 1..))
            if detail == HolderDetail::Identity =>
        {
            format!("has asked for the write lock earlier, and waits for session {holder}")
        }
        (ObstacleKind::WholeLockRequest, _) => "has asked for the write lock earlier".to_owned(),
    };

    let age = other
        .transaction_age
        .unwrap_or(other.state_age)
        .as_secs_f64();
    let state = &other.state;
    format!("{locked}: {who} {cause}; its transaction began {age:.1} s ago ({state})")
}

fn who(session: &SessionInfo, detail: HolderDetail) -> String {
    let (id, peer) = (session.id, &session.peer);
    match (detail, &session.application) {
        (HolderDetail::Nothing | HolderDetail::Activity, _) => "another session".to_owned(),
        (HolderDetail::Identity, Some(name)) => format!("session {id} ({name:?} at {peer})"),
        (HolderDetail::Identity, None) => format!("session {id} ({peer})"),
    }
}
