//! Gives a node that is alone in its cluster a new address and keeps its data.
//!
//! The log has the addresses of all members, and only it is always up to date. So raft first starts
//! with the old address, without clients. If its log has no other member, it is stopped, and the
//! new address is appended to the log.
//!
//! `info.yaml` keeps the old address until the end. If the process is killed before, the next start
//! repeats the change.

use std::path::Path;

use dqlite_proto::{NodeInfo, Role};
use tokio::task::spawn_blocking;

use super::launch::offline;
use super::recovery;
use crate::archive::lineage;
use crate::config::NodeConfig;
use crate::error::{HostError, StartRefusal};
use crate::membership::discovery::NodeIdentity;
use crate::replica::{Replica, Setup};
use crate::storage::data_dir::DataDir;
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::raft_log::force_only_member;

/// Replaces the address in the log and in the directory by that of `config`. Fails without a change
/// if the cluster has other members.
pub(super) async fn change(
    config: &NodeConfig,
    dir: &DataDir,
    info: StoredIdentity,
    members: Vec<NodeInfo>,
) -> Result<NodeIdentity, HostError> {
    let former = NodeConfig {
        address: info.address.clone(),
        ..config.clone()
    };
    let (id, mut identity) = (info.id, NodeIdentity::known(info.id, members));
    recovery::check(dir)?;
    let old = offline(&former, dir, &identity);
    let (path, address) = (dir.path().to_owned(), config.address.clone());
    let changed = spawn_blocking(move || change_in_log(old, &path, &address)).await;
    let changed = changed.map_err(|panic| HostError::Bug(panic.to_string()))?;
    let is_changed = changed.map_err(|error| match error {
        HostError::Damaged { path, reason } => {
            recovery::refuse_only_voter(path, &reason, &identity.members)
        }
        other => other,
    })?;

    let address = config.address.clone();
    if !is_changed {
        let refusal = StartRefusal::OtherAddress {
            found: info.address,
            wanted: address,
        };
        return Err(HostError::Refused {
            path: dir.path().to_owned(),
            refusal,
        });
    }
    tracing::info!("the address changed from {} to {address}", info.address);
    identity.members = vec![NodeInfo {
        id,
        address: address.clone(),
        role: Role::Voter,
    }];
    dir.found(&StoredIdentity { id, address }, &identity.members, false)?;
    Ok(identity)
}

/// Returns false, without a change, if the log has other members.
fn change_in_log(old: Setup, path: &Path, address: &str) -> Result<bool, HostError> {
    let failed = |reason| HostError::start(path, &reason);
    let id = old.own.id;
    let replica = Replica::start(old).map_err(failed)?;
    let members = replica.members();
    if !matches!(&*members, [only] if only.id == id && only.role == Role::Voter) {
        replica.raft.stop();
        return Ok(false);
    }

    // The record comes first. A copy that was killed in between would otherwise have its new
    // address, and still write the archive of the original.
    let recorded = replica.barrier().map_err(failed).and_then(|()| {
        lineage::record_move(&replica.store)
            .map_err(|reason| HostError::Start(format!("record the new address: {reason}")))
    });
    replica.raft.stop();
    recorded?;

    force_only_member(path, id, address).map_err(|reason| failed(reason.into()))?;
    Ok(true)
}
