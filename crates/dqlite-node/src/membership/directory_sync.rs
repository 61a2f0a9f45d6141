//! Asks the members now and then for their
//! [data directories](crate::replica::records::member_directories).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::NodeInfo;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pauses after an answer, and after a question without one.
const ANSWER_LIFETIME: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs for as long as the node.
pub(crate) async fn run(node: Arc<NodeContext>) {
    let mut next_questions = BTreeMap::new();
    loop {
        sleep(until_next(INTERVAL)).await;

        // The list is empty until the node has found a leader.
        let members = node.state.members();
        if members.is_empty() {
            continue;
        }
        let is_member = |id: &u64| *id == node.id || members.iter().any(|it| it.id == *id);
        let mut directories = node.replica.directories.get();
        directories.retain(|id, _| is_member(id));
        next_questions.retain(|id, _| is_member(id));

        for member in members.iter().filter(|it| it.id != node.id) {
            if next_questions
                .get(&member.id)
                .is_some_and(|time| Instant::now() < *time)
            {
                continue;
            }
            let mut pause = RETRY_DELAY;
            if let Ok(path) = ask(&node, member).await {
                directories.extend(path.map(|path| (member.id, path)));
                pause = ANSWER_LIFETIME;
            }
            next_questions.insert(member.id, Instant::now() + pause);
        }

        if directories != node.replica.directories.get() {
            let replica = Arc::clone(&node.replica);
            // It fails only while the runtime stops.
            let _ = spawn_blocking(move || replica.directories.set(directories)).await;
        }
    }
}

/// Returns the member's directory. An upstream node does not tell it.
async fn ask(node: &NodeContext, member: &NodeInfo) -> Result<Option<String>, PeerError> {
    let mut peer = PeerClient::connect(&node.security, &member.address, ANSWER_TIMEOUT).await?;
    let status = peer.status(Duration::ZERO).await?;
    Ok(status.and_then(|it| it.directories?.remove(&member.id)))
}
