//! While this node leads, reads the cluster's [record of its archive](crate::archive::record), and
//! keeps that record current.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::Failure;
use dqlite_raft::State;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::archive;
use crate::archive::record::{check_leader, end_wait, read, record_own, written_places};
use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;
use crate::replica::Replica;
use crate::replica::records::archive_table::ArchivePlaces;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
/// A new leader learns the id of its cluster within moments.
const ID_INTERVAL: Duration = Duration::from_millis(20);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs for as long as the node. `leaders` changes with the leader.
pub(crate) async fn run<T>(node: Arc<NodeContext>, mut leaders: watch::Receiver<T>) {
    let archive = archive::open(&node.config).ok().flatten();
    node.replica.archive_places.lock().own = archive.map(|it| it.to_string());

    let mut read_in = None;
    loop {
        let status = node.replica.raft.status();
        let leads = status.state == State::Leader;
        if leads && node.replica.affiliation.cluster().is_none() {
            sleep(ID_INTERVAL).await;
            continue;
        }

        if leads {
            if read_in != Some(status.term) {
                read_in = as_leader(&node, read).await.then_some(status.term);
            }
            if read_in.is_some() && should_record_own(&node).await {
                as_leader(&node, record_own).await;
            }
            let awaits_archive = node.replica.archive_places.lock().awaits_archive;
            if awaits_archive && !written_places(&node.replica).is_empty() {
                as_leader(&node, end_wait).await;
            }
        }

        // Until a new leader has read the record, the status misses an archive that nobody writes.
        tokio::select! {
            Ok(()) = leaders.changed() => {}
            () = sleep(until_next(INTERVAL)) => {}
        }
    }
}

async fn should_record_own(node: &NodeContext) -> bool {
    let ArchivePlaces { own, recorded, .. } = node.replica.archive_places.lock().clone();
    let Some(own) = own.filter(|own| Some(own) != recorded.as_ref()) else {
        return false;
    };
    if recorded.is_none() {
        return true;
    }

    // One machine with a wrong option must not move the archive.
    for member in node.replica.members() {
        if member.id != node.id && place_of(node, &member.address).await.as_ref() != Some(&own) {
            return false;
        }
    }
    true
}

async fn place_of(node: &NodeContext, address: &str) -> Option<String> {
    let mut peer = PeerClient::connect(&node.security, address, ANSWER_TIMEOUT)
        .await
        .ok()?;
    let status = peer.status(Duration::ZERO).await.ok()??;
    status.archive.own
}

/// Returns false if the step must be repeated. A full or failing disk is reported elsewhere.
async fn as_leader(node: &NodeContext, step: fn(&Replica) -> Result<(), Failure>) -> bool {
    let replica = Arc::clone(&node.replica);
    let done = spawn_blocking(move || check_leader(&replica).and_then(|()| step(&replica)));
    matches!(done.await, Ok(Ok(())))
}
