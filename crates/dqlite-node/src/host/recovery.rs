//! Handles damaged data of this node: joins again as a new member, or explains why not.
//!
//! No node continues with the readable part of its log, because it would forget entries that it has
//! acknowledged. One of several voters moves all its data aside and joins again with a new id, but
//! only while the others have a leader. Without a leader its copy may be the most complete one. The
//! only voter does not start, and leaves the choice to its operator.

use std::path::PathBuf;
use std::time::Duration;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::{NodeConfig, OnDamage};
use crate::error::HostError;
use crate::membership::bootstrap::InitialState;
use crate::membership::discovery::{self, NodeIdentity};
use crate::peer::leader_search;
use crate::server::Backend;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::storage::{damaged_data, diverged_data};
use crate::tls::Security;

/// Timeout for finding the other members again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// After a power failure the other members start at the same time, and elect a leader first.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Refuses a directory that is marked as damaged. Its files may look intact.
pub(crate) fn check(dir: &DataDir) -> Result<(), HostError> {
    // A stored directory may have this mark, which has no effect.
    let _ = std::fs::remove_file(dir.path().join(damaged_data::LOST_TABLE));

    damaged_data::marked(dir.path()).map_or(Ok(()), |damage| {
        let reason = dqlite_raft::Error::Damaged(damage.to_string());
        Err(HostError::start(dir.path(), &reason))
    })
}

/// Replaces the data that raft has refused by a new identity. Returns it with the configuration
/// with which the node joins again, or the error that ends the node.
pub(crate) async fn rejoin(
    refused: HostError,
    members: &[NodeInfo],
    config: &NodeConfig,
    dir: &DataDir,
    state: &NodeState,
    backend: &watch::Sender<Backend>,
    security: &Security,
) -> Result<(NodeIdentity, NodeConfig), HostError> {
    let HostError::Damaged { path, reason } = refused else {
        return Err(refused);
    };
    let others = others(members, config);
    if is_lone_voter(members, &own(config)) || others.is_empty() {
        return Err(refuse_only_voter(path, &reason, members));
    }

    let stay = |advice: &str| HostError::Damaged {
        path: path.clone(),
        reason: format!("{reason}; {advice}"),
    };
    if config.on_damage == OnDamage::Fail {
        return Err(stay(
            "on_damage is \"fail\": move the directory aside to join again with an empty one",
        ));
    }
    if timeout(LEADER_TIMEOUT, wait_for_leader(security, &others))
        .await
        .is_err()
    {
        return Err(stay(
            "no other member is the leader: this may be the best copy; start the others first",
        ));
    }
    // The data stays until then. With an empty directory, the next start might found a cluster.
    let (identity, config) = identify_again(config, others, state, backend, security).await?;
    let aside = damaged_data::move_aside(dir.path());
    let aside = aside.map_err(|reason| HostError::data_dir(dir.path(), &reason))?;
    identity.store(dir, &config.address)?;
    let text = format!("{reason}; moved to {}, rejoining", aside.display());
    state.warn("data_damaged", text);
    Ok((identity, config))
}

/// The error of a node whose damaged data no other voter can replace, with the ways out.
pub(super) fn refuse_only_voter(path: PathBuf, damage: &str, members: &[NodeInfo]) -> HostError {
    let mut sentences = vec![format!(
        "{damage}. This node is the only voter, and does not start without writes that it may have \
         acknowledged; no file was changed"
    )];

    if let Some(stand_by) = members.iter().find(|it| it.role == Role::StandBy) {
        sentences.push(format!(
            "The stand-by {} may have them: stop it, and see `dqlite recover` with its directory",
            stand_by.address
        ));
    }
    sentences.push(format!(
        "To go on with the writes before the damage, run `dqlite recover {} --salvage --apply`, \
         and start again. Or move the directory aside, and restore it from a backup with \
         `dqlite restore --into`",
        path.display()
    ));
    if members.len() > 1 {
        sentences.push(
            "After a recovery, stop each other member, and run `dqlite recover DIR --join ADDRESS \
             --apply` with its directory and the address of the recovered node"
                .to_owned(),
        );
    }

    let reason = sentences.join(". ");
    HostError::NeedsRecovery { path, reason }
}

/// Sets the data aside if the last run has found its cluster without some of its committed entries.
/// The node gets a new identity, with which it can only join.
pub(super) fn set_diverged_data_aside(
    dir: &DataDir,
    address: &str,
    state: &NodeState,
) -> Result<(), HostError> {
    if !diverged_data::is_marked(dir.path()) {
        return Ok(());
    }
    let fail = |reason| HostError::data_dir(dir.path(), &reason);

    let members = dir.read()?.cluster.unwrap_or_default();
    diverged_data::collect_files(dir.path()).map_err(fail)?;
    NodeIdentity::drawn(members)?.store(dir, address)?;
    let kept = diverged_data::finish(dir.path()).map_err(fail)?;

    let text = format!(
        "the cluster may have lost committed writes, as after a restore of a machine from an \
         image; this node has kept its data in {}, and joins again; see `dqlite cluster status`",
        kept.display()
    );
    state.warn("data_diverged", text);
    Ok(())
}

/// Chooses a new identity for a node that was a member, together with the configuration with which
/// it joins again.
async fn identify_again(
    config: &NodeConfig,
    others: Vec<String>,
    state: &NodeState,
    backend: &watch::Sender<Backend>,
    security: &Security,
) -> Result<(NodeIdentity, NodeConfig), HostError> {
    let mut config = config.clone();
    config.cluster.extend(others);
    config.initial_state = InitialState::Existing;
    config.node_id = None;
    let identified = discovery::identify(&config, None, state, backend, security);
    let found = timeout(REJOIN_TIMEOUT, identified).await;
    let late = |_| HostError::Identity("the other members no longer respond".to_owned());
    let identity = found.map_err(late)??;
    Ok((identity, config))
}

/// The addresses of the members except this node.
fn others(members: &[NodeInfo], config: &NodeConfig) -> Vec<String> {
    let addresses = members.iter().map(|member| member.address.clone());
    addresses
        .filter(|address| crate::config::address::canonical(address) != own(config))
        .collect()
}

/// Waits until any of these addresses knows a leader that confirms it.
async fn wait_for_leader(security: &Security, addresses: &[String]) {
    let mut tasks = JoinSet::new();
    for address in addresses {
        let (security, address) = (security.clone(), [address.clone()]);
        tasks.spawn(async move {
            let ask = |address| leader_search::ask(security.clone(), address);
            while leader_search::find(None, &address, 1, ask).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        });
    }
    tasks.join_next().await;
}

fn own(config: &NodeConfig) -> String {
    crate::config::address::canonical(&config.address)
}

/// Returns true if the node at `own` is the only voter. A node that has just joined may also know
/// only one voter, but that is another node, which has the data.
fn is_lone_voter(members: &[NodeInfo], own: &str) -> bool {
    let mut voters = members.iter().filter(|member| member.role == Role::Voter);
    let first = voters.next();
    let is_own =
        first.is_some_and(|voter| crate::config::address::canonical(&voter.address) == own);
    is_own && voters.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(port: u16, role: Role) -> NodeInfo {
        NodeInfo {
            id: port.into(),
            address: format!("127.0.0.1:{port}"),
            role,
        }
    }

    #[test]
    fn detects_lone_voter() {
        let own = "127.0.0.1:1";
        let (one, other) = (member(1, Role::Voter), member(2, Role::Voter));
        let joined = member(1, Role::Spare);
        assert!(is_lone_voter(std::slice::from_ref(&one), own));
        assert!(is_lone_voter(&[one.clone(), member(2, Role::Spare)], own));
        assert!(!is_lone_voter(&[one, other.clone()], own));
        assert!(!is_lone_voter(&[joined, other.clone()], own));
        assert!(!is_lone_voter(std::slice::from_ref(&other), own));
        assert!(!is_lone_voter(&[], own));
    }
}
