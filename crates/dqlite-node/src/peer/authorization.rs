//! Authorises incoming raft streams.
//!
//! A stream names an id and an address. The own list of members may be out of date, so it cannot be
//! the only source: the stream that would bring the new list would be refused forever. The first
//! matching rule decides:
//!
//! | if | then |
//! |---|---|
//! | the own raft has exactly this member | accept |
//! | the own raft knows a leader | accept if the leader's members include it |
//! | otherwise | accept if the node at the address has it *and this node* as members |
//!
//! A node without a log has one more rule: see [`first_stream`](super::first_stream).
//!
//! This protects against mistakes. Certificates protect against attackers.

use std::time::{Duration, Instant};

use dqlite_proto::NodeInfo;
use dqlite_raft::Peer;
use parking_lot::Mutex;

use super::ClusterTopology;
use super::client::PeerClient;
use super::first_stream::FirstStream;
use super::log_limiter::LogLimiter;
use crate::config::address::canonical;
use crate::tls::Security;

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader's list is reused.
const MEMBERS_LIFETIME: Duration = Duration::from_secs(1);

/// Authorises the raft streams to this node.
#[derive(Debug)]
pub(crate) struct PeerAuthorizer {
    security: Security,
    leader: Mutex<Option<(Instant, Vec<NodeInfo>)>>,
    logged: LogLimiter,
}

impl PeerAuthorizer {
    pub(crate) fn new(security: Security) -> Self {
        Self {
            security,
            leader: Mutex::default(),
            logged: LogLimiter::default(),
        }
    }

    /// Accepts a stream to the node `own` or returns the reason to refuse it.
    pub(crate) async fn authorize(
        &self,
        own: &Peer,
        topology: &ClusterTopology,
        first: &FirstStream,
        sender: &Peer,
        has_forgotten: bool,
    ) -> Result<(), String> {
        if !first.is_accepted() {
            let (mut peer, members) = self.ask_back(own, sender).await?;
            let leader = peer.leader().await.map_err(|reason| reason.to_string())?;
            let leads = leader.is_some_and(|(id, _)| id == sender.id);
            let is_admitted = first.admit(own.id, members, leads, has_forgotten);
            let why = "this node has no log, and takes none from it";
            return is_admitted.then_some(()).ok_or_else(|| why.to_owned());
        }
        if holds(&topology.members, sender) {
            return Ok(());
        }
        match &topology.leader {
            None => self.ask_back(own, sender).await.map(drop),
            Some((id, _)) if *id == own.id => {
                Err("this node leads, and counts no such member".to_owned())
            }
            Some((_, leader)) if holds(&self.members_of(leader).await?, sender) => Ok(()),
            Some((_, leader)) => Err(format!("the leader {leader} counts no such member")),
        }
    }

    /// Without a leader, the node itself must know this cluster. Returns its members.
    async fn ask_back(
        &self,
        own: &Peer,
        sender: &Peer,
    ) -> Result<(PeerClient, Vec<NodeInfo>), String> {
        let failed = |reason| format!("nobody leads, and {} says: {reason}", sender.address);
        let mut peer = PeerClient::connect(&self.security, &sender.address, REQUEST_TIMEOUT)
            .await
            .map_err(failed)?;
        let members = peer.members().await.map_err(failed)?;
        if !holds(&members, sender) {
            return Err(format!("{} does not count itself a member", sender.address));
        }
        if !holds(&members, own) {
            return Err(format!("{} does not count this node", sender.address));
        }
        Ok((peer, members))
    }

    /// The leader's members, at most a second old.
    async fn members_of(&self, leader: &str) -> Result<Vec<NodeInfo>, String> {
        if let Some(members) = self.fresh() {
            return Ok(members);
        }
        let failed = |reason| format!("ask the leader {leader}: {reason}");
        let mut peer = PeerClient::connect(&self.security, leader, REQUEST_TIMEOUT)
            .await
            .map_err(failed)?;
        let members = peer.members().await.map_err(failed)?;
        *self.leader.lock() = Some((Instant::now(), members.clone()));
        Ok(members)
    }

    fn fresh(&self) -> Option<Vec<NodeInfo>> {
        let known = self.leader.lock();
        let fresh = known
            .as_ref()
            .filter(|(at, _)| at.elapsed() < MEMBERS_LIFETIME);
        fresh.map(|(_, members)| members.clone())
    }

    /// Returns true if a refusal of this address should be logged.
    pub(crate) fn should_log(&self, address: &str) -> bool {
        self.logged.is_due(address)
    }
}

fn holds(members: &[NodeInfo], sender: &Peer) -> bool {
    members.iter().any(|member| {
        member.id == sender.id && canonical(&member.address) == canonical(&sender.address)
    })
}
