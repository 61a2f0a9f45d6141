//! Asks the members now and then whether they know references, so that the
//! [answer](crate::replica::records::known_members) is there when one of them is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_raft::State;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::node_context::NodeContext;
use crate::replica::records::known_members::{ANSWER_TIMEOUT, knows_references};
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
/// The pauses after an answer, and after a question without one.
const ANSWER_LIFETIME: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs for as long as the node.
pub(crate) async fn run(node: Arc<NodeContext>) {
    node.replica.resources.members.note_answer(node.id, true);

    let mut next_questions = BTreeMap::new();
    let mut updated_in = None;
    loop {
        let has_asked = ask_members(&node, &mut next_questions).await;

        // Small data needs no reference, so its log gets no entry for the record.
        let status = node.replica.raft.status();
        let is_leader = status.state == State::Leader && node.replica.affiliation.is_sound();
        let is_due = has_asked || updated_in != Some(status.term);
        if is_leader && is_due && node.replica.store.page_file().is_used() {
            updated_in = update_record(&node).await.then_some(status.term);
        }

        sleep(until_next(INTERVAL)).await;
    }
}

/// Asks the members whose question is due. Returns false if there was none.
async fn ask_members(node: &NodeContext, next_questions: &mut BTreeMap<u64, Instant>) -> bool {
    let members = node.replica.members();
    next_questions.retain(|id, _| members.iter().any(|member| member.id == *id));

    let mut questions = JoinSet::new();
    for member in members {
        let next = next_questions.get(&member.id);
        if member.id != node.id && next.is_none_or(|time| Instant::now() >= *time) {
            let security = node.security.clone();
            questions.spawn(async move {
                let answer = knows_references(&security, &member.address, ANSWER_TIMEOUT).await;
                (member.id, answer)
            });
        }
    }

    let has_asked = !questions.is_empty();
    while let Some(Ok((id, answer))) = questions.join_next().await {
        let mut pause = RETRY_DELAY;
        if let Ok(answer) = answer {
            node.replica.resources.members.note_answer(id, answer);
            pause = ANSWER_LIFETIME;
        }
        next_questions.insert(id, Instant::now() + pause);
    }
    has_asked
}

/// Returns false if it must be repeated. A full or failing disk is reported elsewhere.
async fn update_record(node: &NodeContext) -> bool {
    let replica = Arc::clone(&node.replica);
    if replica.disk.recent_problem().is_some() {
        return false;
    }

    let update = move || {
        let result = replica.resources.members.update_record(&replica.store);
        if let Err(reason) = &result {
            tracing::debug!("record which members know references: {reason}");
        }
        result.is_ok()
    };
    spawn_blocking(update).await.unwrap_or(false)
}
