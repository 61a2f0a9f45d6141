//! Authorises incoming raft streams.
//!
//! A stream names an id and an address. The own list of members may be out of date, so it cannot be
//! the only source: the stream that would bring the new list would be refused for ever. The first
//! matching rule decides:
//!
//! | if | then |
//! |---|---|
//! | the own engine has exactly this member | accept |
//! | the own engine knows a leader | accept if the leader's members include it |
//! | otherwise | accept if the node at the address has it *and this node* as members |
//!
//! This protects against mistakes. Certificates protect against attackers.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite_proto::NodeInfo;

use crate::config::address::canonical;
use crate::peer::client::{PeerClient, PeerError};
use crate::tls::Security;

/// Time limit of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader's list is reused.
const MEMBERS_LIFETIME: Duration = Duration::from_secs(1);
/// Minimum time between two log entries about the same address.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Number of addresses for which the last log entry is remembered.
const MAX_LOGGED: usize = 1000;

/// The id and address that a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerIdentity {
    pub(crate) id: u64,
    pub(crate) address: String,
}

/// Authorises the raft streams to this node.
#[derive(Debug)]
pub(crate) struct PeerAuthorizer {
    own: PeerIdentity,
    engine: PathBuf,
    security: Security,
    leader: Mutex<Option<(Instant, Vec<NodeInfo>)>>,
    logged: Mutex<HashMap<String, Instant>>,
}

impl PeerAuthorizer {
    /// Creates the authorizer of the node with this id and address; `engine` is the engine's
    /// private address.
    pub(crate) fn new(id: u64, address: &str, engine: &Path) -> Self {
        Self {
            own: PeerIdentity {
                id,
                address: address.to_owned(),
            },
            engine: engine.to_owned(),
            security: Security::default(),
            leader: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    /// The id of this node.
    pub(crate) const fn own_id(&self) -> u64 {
        self.own.id
    }

    /// Sets the certificates for requests to other nodes.
    pub(crate) fn with_security(self, security: Security) -> Self {
        Self { security, ..self }
    }

    /// The certificates for requests to other nodes.
    pub(crate) fn security(&self) -> &Security {
        &self.security
    }

    /// The private address of the own engine.
    pub(crate) fn engine(&self) -> &Path {
        &self.engine
    }

    /// The address of this node.
    pub(crate) fn own(&self) -> &str {
        &self.own.address
    }

    /// Accepts a stream or returns the reason to refuse it.
    pub(crate) async fn authorize(&self, claim: &PeerIdentity) -> Result<(), String> {
        let failed = |reason: PeerError| format!("ask the own engine: {reason}");
        let mut engine = PeerClient::connect_to_engine(&self.engine, REQUEST_TIMEOUT)
            .await
            .map_err(failed)?;
        if holds(&engine.members().await.map_err(failed)?, claim) {
            return Ok(());
        }
        let Some((_, leader)) = engine.leader().await.map_err(failed)? else {
            return self.ask_back(claim).await;
        };
        let members = self.members_of(&leader).await?;
        if holds(&members, claim) {
            return Ok(());
        }
        Err(format!("the leader {leader} counts no such member"))
    }

    /// Without a leader, the node itself must know this cluster.
    async fn ask_back(&self, claim: &PeerIdentity) -> Result<(), String> {
        let failed = |reason| format!("nobody leads, and {} says: {reason}", claim.address);
        let mut peer = PeerClient::connect(&self.security, &claim.address, REQUEST_TIMEOUT)
            .await
            .map_err(failed)?;
        let members = peer.members().await.map_err(failed)?;
        if !holds(&members, claim) {
            return Err(format!("{} does not count itself a member", claim.address));
        }
        if !holds(&members, &self.own) {
            return Err(format!("{} does not count this node", claim.address));
        }
        Ok(())
    }

    /// The leader's members, at most a second old.
    async fn members_of(&self, leader: &str) -> Result<Vec<NodeInfo>, String> {
        if canonical(leader) == canonical(&self.own.address) {
            return Err("this node leads, and counts no such member".to_owned());
        }
        if let Some(members) = self.fresh() {
            return Ok(members);
        }
        let failed = |reason| format!("ask the leader {leader}: {reason}");
        let mut peer = PeerClient::connect(&self.security, leader, REQUEST_TIMEOUT)
            .await
            .map_err(failed)?;
        let members = peer.members().await.map_err(failed)?;
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((Instant::now(), members.clone()));
        Ok(members)
    }

    fn fresh(&self) -> Option<Vec<NodeInfo>> {
        let known = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = known
            .as_ref()
            .filter(|(at, _)| at.elapsed() < MEMBERS_LIFETIME);
        fresh.map(|(_, members)| members.clone())
    }

    /// Returns true if a refusal of this address should be logged.
    pub(crate) fn should_log(&self, address: &str) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if logged.len() >= MAX_LOGGED {
            logged.retain(|_, at| now - *at < LOG_INTERVAL);
        }
        let recent = |at: &Instant| now - *at < LOG_INTERVAL;
        if logged.get(address).is_some_and(recent) || logged.len() >= MAX_LOGGED {
            return false;
        }
        logged.insert(address.to_owned(), now);
        true
    }
}

fn holds(members: &[NodeInfo], claim: &PeerIdentity) -> bool {
    members.iter().any(|member| {
        member.id == claim.id && canonical(&member.address) == canonical(&claim.address)
    })
}
