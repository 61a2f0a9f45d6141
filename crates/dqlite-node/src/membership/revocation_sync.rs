//! Keeps the copies of the [`RevocationList`] equal.
//!
//! ```text
//! other members ──► this node's memory ◄──► table in the log (a leader writes)
//!                          └──► file
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::State;
use dqlite_control::status::Status;
use dqlite_proto::{NodeInfo, Role};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::member_certificates;
use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;
use crate::peer::cluster_id::ClusterId;
use crate::replica::records::revocation_table;
use crate::revocation_list::RevocationList;
use crate::storage::revocation_file;
use crate::time::until_next;
use crate::tls::Security;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a node that follows the log asks. It may be ready and yet apply nothing,
/// as with a disk that stalls.
const LONG_INTERVAL: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the table and the file are known to have.
#[derive(Clone, Default)]
struct Stored {
    /// The last applied entry when the table was read.
    applied: Option<u64>,
    table: RevocationList,
    file: RevocationList,
}

/// Runs for as long as the node. `known` are the members that it has started with.
pub(crate) async fn run(node: Arc<NodeContext>, known: Vec<NodeInfo>) {
    // No loop may wait for another: the disk can stall, and so can a peer.
    tokio::join!(
        follow_peers(&node, &known),
        keep_stored(&node),
        member_certificates::follow(&node, &known)
    );
}

async fn follow_peers(node: &NodeContext, known: &[NodeInfo]) {
    // Without TLS no client has a name.
    if node.security.tls().is_none() {
        return node.state.revocations.set_informed();
    }

    ask_peers(node, known).await;
    node.state.revocations.set_informed();

    let mut asked = Instant::now();
    loop {
        tokio::time::sleep(until_next(INTERVAL)).await;
        if !follows_log(node) || asked.elapsed() >= LONG_INTERVAL {
            ask_peers(node, known).await;
            asked = Instant::now();
        }
    }
}

fn follows_log(node: &NodeContext) -> bool {
    let gets_entries = |it: &NodeInfo| it.id == node.id && it.role != Role::Spare;
    node.state.current() == State::Ready && node.state.members().iter().any(gets_entries)
}

/// Asks the leader if another node leads, and else all members.
async fn ask_peers(node: &NodeContext, known: &[NodeInfo]) {
    let mut addresses = BTreeSet::new();
    match node.state.leader() {
        Some((id, leader)) if id != node.id => addresses.extend([leader]),
        _ => {
            let mut members = [node.state.members(), node.replica.members()].concat();
            if node.state.members().is_empty() {
                members.extend_from_slice(known);
            }
            addresses.extend(members.into_iter().map(|it| it.address));
        }
    }
    addresses.retain(|address| !node.is_own(address));

    let mut questions = JoinSet::new();
    for address in addresses {
        let question = status_of(node.security.clone(), address);
        questions.spawn(timeout(ANSWER_TIMEOUT, question));
    }

    while let Some(answer) = questions.join_next().await {
        let Ok(Ok(Some(status))) = answer else {
            continue;
        };
        // The address of a former member may belong to another cluster by now.
        let cluster = status.node.cluster_id.as_deref();
        let cluster = cluster.and_then(ClusterId::parse);
        if ClusterId::conflict(node.replica.affiliation.cluster(), cluster).is_none()
            && let Some(revoked) = status.revoked
        {
            let list = RevocationList::from_iter(revoked.changes);
            node.state.revocations.learn(&list);
        }
    }
}

async fn status_of(security: Security, address: String) -> Option<Status> {
    let peer = PeerClient::connect(&security, &address, ANSWER_TIMEOUT).await;
    peer.ok()?.status(Duration::ZERO).await.ok()?
}

async fn keep_stored(node: &Arc<NodeContext>) {
    let mut stored = Stored::default();
    loop {
        let own = Arc::clone(node);
        // After a panic, everything is read and written again.
        let stepped = spawn_blocking(move || store(&own, stored)).await;
        stored = stepped.unwrap_or_default();

        let changed = node.state.revocations.changed.notified();
        let _ = timeout(until_next(INTERVAL), changed).await;
    }
}

/// The next call repeats what fails. A full or failing disk is reported elsewhere.
fn store(node: &NodeContext, mut stored: Stored) -> Stored {
    let (replica, revocations) = (&node.replica, &node.state.revocations);

    // The position is taken before the table is read, so no later entry counts as seen.
    let status = replica.raft.status();
    if stored.applied != Some(status.applied) {
        match revocation_table::read(&replica.store) {
            Ok(table) => (stored.table, stored.applied) = (table, Some(status.applied)),
            Err(reason) => tracing::debug!("read the revoked names: {reason}"),
        }
        revocations.learn(&stored.table);
    }

    let list = revocations.list();
    if list != stored.file {
        match revocation_file::write(&node.dir, &list) {
            Ok(()) => stored.file.clone_from(&list),
            Err(reason) => tracing::debug!("write the file of revoked names: {reason}"),
        }
    }

    // The log lacks names after a restore, and after a recovery that has lost its last entries.
    let lacking = list.newer_than(&stored.table);
    let leads = status.state == dqlite_raft::State::Leader && replica.affiliation.is_sound();
    if leads
        && !lacking.is_empty()
        && let Err(reason) = revocation_table::write(&replica.store, &lacking)
    {
        tracing::debug!("commit the revoked names: {reason}");
    }
    stored
}
