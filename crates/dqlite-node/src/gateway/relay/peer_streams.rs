//! Connections that turn out to come from other nodes: raft streams, the failure detector's links,
//! and copies of files.

use std::io;
use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Phase, Relay, RelayContext};
use crate::gateway::buffer::{MAX_READ_BYTES, READ_BYTES};
use crate::gateway::client_stream::Client;
use crate::gateway::counters::RefusalReason;
use crate::gateway::heartbeats;
use crate::peer::authorization::PeerIdentity;

impl<C: Client> Relay<C> {
    /// Returns true if the sender is the member that it names. Otherwise counts and logs the
    /// refusal.
    pub(super) async fn authorizes(
        &mut self,
        identity: &PeerIdentity,
        around: &RelayContext,
    ) -> bool {
        let certificate = self.client.as_ref().and_then(Client::certificate);
        let security = &self.connection.gateway.security;
        let authorized = if let Err(why) = security.may_be(certificate.as_ref(), &identity.address)
        {
            Err(why)
        } else {
            let authorized = around.peers.authorize(identity);
            timeout(around.authorization_timeout, authorized)
                .await
                .unwrap_or_else(|_| Err("no answer in time".to_owned()))
        };
        let Err(why) = authorized else { return true };
        self.connection.gateway.counters.refuse(RefusalReason::Peer);
        if around.peers.should_log(&identity.address) {
            let PeerIdentity { id, address } = identity;
            tracing::warn!("a stream from {address} as node {id} is refused: {why}");
        }
        false
    }

    /// Returns true if the sender may have the files of this node's data. A node copies them before
    /// it is a member, so whoever may add a member may also copy.
    pub(super) async fn may_copy(
        &mut self,
        identity: &PeerIdentity,
        around: &RelayContext,
    ) -> bool {
        let certificate = self.client.as_ref().and_then(Client::certificate);
        let security = &self.connection.gateway.security;
        let may_join = security.may_administrate(certificate.as_ref())
            && security
                .may_be(certificate.as_ref(), &identity.address)
                .is_ok();
        may_join || self.authorizes(identity, around).await
    }

    /// Sends files to a node that catches up. The engine is not needed for them.
    pub(super) async fn send_files(mut self, around: RelayContext) -> io::Result<()> {
        let Some(client) = self.client.take() else {
            return Ok(());
        };
        let gateway = Arc::clone(&self.connection.gateway);
        drop(self);
        let outdated = |id| {
            if id == around.peers.own_id() {
                gateway.oversized.report();
            }
        };
        gateway.files.serve(client, around.phase, outdated).await
    }

    /// Answers the questions of another node's failure detector. The engine is not needed for them.
    pub(super) async fn answer_link(mut self, phase: watch::Receiver<Phase>) -> io::Result<()> {
        let Some(client) = self.client.take() else {
            return Ok(());
        };
        let gateway = Arc::clone(&self.connection.gateway);
        drop(self);
        heartbeats::serve(client, &gateway.raft_traffic, gateway.heartbeat, phase).await
    }

    /// Forwards a raft stream between two engines until either side closes or the gateway stops.
    pub(super) async fn forward_raft_stream(
        mut self,
        sender: u64,
        message: &[u8],
        mut phase: watch::Receiver<Phase>,
    ) -> io::Result<()> {
        let Some(client) = self.client.take() else {
            return Ok(());
        };
        let traffic = Arc::clone(&self.connection.gateway.raft_traffic);
        let oversized = Arc::clone(&self.connection.gateway.oversized);
        let client = oversized.watch(client, &self.client_in);
        let mut client = traffic.observe(sender, client);
        self.engine.write_all(&self.engine_out).await?;
        self.engine.write_all(message).await?;
        self.engine.write_all(&self.client_in).await?;
        let copy = tokio::io::copy_bidirectional_with_sizes(
            &mut client,
            &mut self.engine,
            MAX_READ_BYTES,
            READ_BYTES,
        );
        tokio::select! {
            copied = copy => copied.map(drop),
            _ = phase.wait_for(|phase| *phase == Phase::Cutting) => Ok(()),
        }
    }
}
