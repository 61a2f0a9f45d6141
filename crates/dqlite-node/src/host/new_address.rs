//! Gives a node that is alone in its cluster a new address and keeps its data.
//!
//! The log has the addresses of all members, and only it is always up to date. So raft first starts
//! with the old address, without clients. If its log has no other member, it is stopped, and the
//! new address is appended to the log.
//!
//! `info.yaml` keeps the old address until the end. If the process is killed before, the next start
//! repeats the change.

use dqlite_proto::{NodeInfo, Role};
use tokio::task::spawn_blocking;

use super::launch::offline;
use super::recovery;
use crate::config::{ExtraConfig, NodeConfig};
use crate::error::{HostError, StartRefusal};
use crate::membership::discovery::NodeIdentity;
use crate::replica::Replica;
use crate::storage::data_dir::DataDir;
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::raft_log::force_only_member;

/// Replaces the address in the log and in the directory by that of `config`. Fails without a change
/// if the cluster has other members.
pub(super) async fn change(
    config: &NodeConfig,
    extra: &ExtraConfig,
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
    let old = offline(&former, extra.clone(), dir, &identity);
    let (path, address) = (dir.path().to_owned(), config.address.clone());
    let changed = spawn_blocking(move || {
        let replica = Replica::start(old)?;
        let members = replica.members();
        replica.raft.stop();
        let is_alone = matches!(&*members, [only] if only.id == id && only.role == Role::Voter);
        is_alone
            .then(|| Ok(force_only_member(&path, id, &address)?))
            .transpose()
    });
    let changed = changed
        .await
        .map_err(|panic| HostError::Bug(panic.to_string()))?;
    let address = config.address.clone();
    let changed = changed.map_err(|reason| match HostError::start(dir.path(), &reason) {
        HostError::Damaged { path, reason } => {
            recovery::refuse_only_voter(path, &reason, &identity.members)
        }
        other => other,
    })?;
    if changed.is_none() {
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
