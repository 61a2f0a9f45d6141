//! Members whose data is too old for raft: the leader tells them, and they start again with a copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::NodeInfo;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::source_client::{CopyError, SourceClient};
use super::{Newcomer, OversizedMessages, mark_outdated};
use crate::engine::hooks::take_outdated_members;
use crate::node_context::NodeContext;
use crate::peer::promotion::MAX_MESSAGE_MIB;
use crate::watchdog::WatchdogVerdict;

/// How often a leader looks for such members.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause of a member that could not begin a copy.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// While this node leads, tells members that it will not send them its snapshot.
pub(crate) async fn tell_outdated_members(node: Arc<NodeContext>) {
    let mut warned = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        for id in take_outdated_members() {
            let members = node.state.members();
            let Some(member) = members.iter().find(|member| member.id == id) else {
                continue;
            };
            match tell(&node, member).await {
                Ok(can_copy) if warned.insert(id) => warn(&node, member, can_copy),
                Ok(_) => {}
                Err(reason) => tracing::debug!("tell {} to copy data: {reason}", member.address),
            }
        }
    }
}

/// Ends the process if the leader cannot send what this node lacks, and other members can send
/// files. The next start copies them. `known` are the members at the start of this node.
pub(crate) async fn restart_if_outdated(
    node: Arc<NodeContext>,
    known: Vec<NodeInfo>,
    messages: Arc<OversizedMessages>,
    verdicts: mpsc::Sender<WatchdogVerdict>,
) {
    let bytes = loop {
        messages.found().await;
        match prepare_copy(&node, &known).await {
            Ok(bytes) => break bytes,
            Err(text) => node.state.warn("cannot_catch_up", text),
        }
        messages.ignore();
        sleep(RETRY_DELAY).await;
        // Raft may have sent the data meanwhile. If not, there will be another report.
        let _ = timeout(Duration::ZERO, messages.found()).await;
    };
    let evidence = format!(
        "this node was away for too long; it starts again with a copy of {} MiB",
        bytes >> 20
    );
    let name = "outdated";
    // The process ends with the first verdict.
    let _ = verdicts.send(WatchdogVerdict { name, evidence }).await;
}

/// Returns false if the member cannot copy files.
async fn tell(node: &NodeContext, member: &NodeInfo) -> Result<bool, CopyError> {
    let own = (node.id, node.config.address.as_str());
    match SourceClient::connect(&node.security, own, &member.address).await? {
        Some(mut client) => client.tell_outdated(member.id).await.map(|()| true),
        None => Ok(false),
    }
}

fn warn(node: &NodeContext, NodeInfo { address, .. }: &NodeInfo, can_copy: bool) {
    let lacks = format!(
        "{address} needs all data, which exceeds a message of {MAX_MESSAGE_MIB} MiB or the free \
         memory of this node"
    );
    let (code, then) = if can_copy {
        ("member_outdated", "it starts again with a copy")
    } else {
        ("cannot_catch_up", "it cannot copy files, so update it")
    };
    node.state.warn(code, format!("{lacks}; {then}"));
}

/// Marks the data as too old if a member can send files. Returns the size of that member's data.
async fn prepare_copy(node: &NodeContext, known: &[NodeInfo]) -> Result<u64, String> {
    // The message of the leader can arrive before this node has asked for the members.
    let members = Some(node.state.members()).filter(|members| !members.is_empty());
    let members = members.unwrap_or_else(|| known.to_vec());
    let own = Newcomer {
        config: &node.config,
        dir: &node.dir,
        state: &node.state,
        security: &node.security,
        id: node.id,
        members: &members,
    };
    let (offers, _) = own.offers().await;
    let bytes = offers.iter().map(|offer| offer.message_bytes).max();
    let bytes = bytes.ok_or_else(|| {
        format!(
            "this node lacks more data than the {MAX_MESSAGE_MIB} MiB that raft can send, or \
             little less, and no member can send files: update the other nodes"
        )
    })?;
    mark_outdated(node.dir.path(), true)
        .map_err(|reason| format!("mark the data as too old: {reason}"))?;
    Ok(bytes)
}
