//! Starts the replica on the data of this node, and joins again if the data is damaged.

use std::sync::Arc;

use dqlite_raft::Peer;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::commands::CommandHandler;
use super::recovery;
use crate::config::NodeConfig;
use crate::error::HostError;
use crate::membership::discovery::NodeIdentity;
use crate::replica::{Network, Replica, Setup};
use crate::server::Server;
use crate::storage::data_dir::DataDir;

/// Starts the replica. If its data is damaged, lets the node join again with a new identity.
pub(super) async fn launch_or_rejoin(
    config: &mut NodeConfig,
    identity: &mut NodeIdentity,
    dir: &DataDir,
    handler: &CommandHandler,
    server: &Server,
) -> Result<Replica, HostError> {
    let (state, security) = (&*handler.state, &handler.security);
    let refused = match launch(config, dir, identity, handler).await {
        Ok(replica) => return Ok(replica),
        Err(refused) => refused,
    };
    let (members, backend) = (&identity.members, &server.backend);
    (*identity, *config) =
        recovery::rejoin(refused, members, config, dir, state, backend, security).await?;
    state.set_identity(identity.id, &config.address, false);
    launch(config, dir, identity, handler).await
}

/// The setup of a replica that reaches no other node.
pub(super) fn offline(config: &NodeConfig, dir: &DataDir, identity: &NodeIdentity) -> Setup {
    Setup {
        own: Peer {
            id: identity.id,
            address: config.address.clone(),
        },
        directory: dir.path().to_owned(),
        network: None,
        config: config.clone(),
    }
}

async fn launch(
    config: &NodeConfig,
    dir: &DataDir,
    identity: &NodeIdentity,
    handler: &CommandHandler,
) -> Result<Replica, HostError> {
    recovery::check(dir)?;
    let network = Some(Network {
        security: handler.security.clone(),
        state: Arc::clone(&handler.state),
        runtime: Handle::current(),
    });
    let setup = Setup {
        network,
        ..offline(config, dir, identity)
    };
    let started = spawn_blocking(move || Replica::start(setup)).await;
    let started = started.map_err(|panic| HostError::Bug(panic.to_string()))?;
    started.map_err(|reason| HostError::start(dir.path(), &reason))
}
