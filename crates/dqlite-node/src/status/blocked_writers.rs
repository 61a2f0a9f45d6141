//! Reports the sessions that keep writers waiting, in the status document and in the log.

use std::sync::Arc;
use std::time::Duration;

use dqlite_control::status::Blocked;
use dqlite_health::describe_progress;
use tokio::time::sleep;

use super::node_state::NodeState;
use super::sessions::Blocker;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
const MAX_LOGGED_CHARS: usize = 100;

pub(crate) fn describe(state: &NodeState) -> Vec<Blocked> {
    let describe = |it: &Blocker| Blocked {
        text: text(it),
        waited_s: it.waited.as_secs_f64(),
        holder: it.holder.clone().into(),
    };
    state.sessions.blockers().iter().map(describe).collect()
}

/// Warns once of each session that has begun to block writers, for as long as the node runs.
pub(crate) async fn warn(state: Arc<NodeState>) {
    let mut known = Vec::new();
    loop {
        sleep(until_next(INTERVAL)).await;
        let blockers = state.sessions.blockers();
        for blocker in blockers.iter().filter(|it| !known.contains(&it.holder.id)) {
            state.warn("writers_blocked", text(blocker));
            if let Some(statement) = &blocker.holder.statement {
                let start: String = statement.chars().take(MAX_LOGGED_CHARS).collect();
                let id = blocker.holder.id;
                tracing::warn!("the last statement of session {id} is {start:?}");
            }
        }
        known = blockers.iter().map(|it| it.holder.id).collect();
    }
}

/// Quotes no statement, because `/readyz` and `/events` may show this text to any user.
fn text(Blocker { holder, waited }: &Blocker) -> String {
    let (id, node, peer, state) = (holder.id, &holder.node, &holder.peer, &holder.state);
    let name = holder
        .application
        .as_ref()
        .map_or_default(|it| format!("{it:?} at "));
    // An operator must see that a kill would throw away the work of a migration.
    let progress = describe_progress(holder).map(|it| format!(", {it}"));
    let progress = progress.unwrap_or_default();

    format!(
        "writers of the database {:?} have waited {} s for session {id} ({name}{peer}, \
         {state}{progress}); `dqlite kill {node} {id}` ends that session",
        holder.database,
        waited.as_secs(),
    )
}
