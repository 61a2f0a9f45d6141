//! The context of the running node, and the search for the leader for its own use.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{Code, Failure, Metadata, NodeInfo, Request, Role};
use tokio::task::JoinSet;

use crate::config::NodeConfig;
use crate::config::address::canonical;
use crate::config::runtime::RuntimeOptions;
use crate::peer::affiliation::Affiliation;
use crate::peer::client::{PeerClient, PeerError};
use crate::peer::comparison::{Own, false_leader};
use crate::peer::report::{Log, Report};
use crate::replica::Replica;
use crate::server::LocalConnector;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::tls::Security;
use dqlite_control::Missing;

/// Timeout of one request to another node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The running node, shared by its loops.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) id: u64,
    pub(crate) config: NodeConfig,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) state: Arc<NodeState>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) local: LocalConnector,
    pub(crate) security: Security,
    pub(crate) live: Arc<RuntimeOptions>,
}

/// A connection to the leader.
pub(crate) struct LeaderClient {
    pub(crate) peer: PeerClient,
    pub(crate) id: u64,
    pub(crate) address: String,
}

impl NodeContext {
    /// Connects to the leader of this node's cluster. Asks this node first, then all `addresses`,
    /// up to `leader_probe_limit` at the same time.
    ///
    /// The error lists the reason for each address.
    pub(crate) async fn find_leader(
        &self,
        addresses: &[String],
    ) -> Result<LeaderClient, Vec<Missing>> {
        let mut hint = None;
        if let Ok(mut peer) = self.local.connect(REQUEST_TIMEOUT) {
            match peer.leader().await {
                Ok(Some((id, address))) if id == self.id => {
                    return Ok(LeaderClient { peer, id, address });
                }
                Ok(Some((_, address))) => hint = Some(address),
                _ => {}
            }
        }
        let own = Arc::new(self.own());
        let ask = |address: String| {
            let (security, own) = (self.security.clone(), Arc::clone(&own));
            let affiliation = Arc::clone(&self.replica.affiliation);
            async move { verify(probe(&security, &address).await?, &own, &affiliation).await }
        };
        if let Some(hint) = hint
            && let Ok(leader) = ask(hint).await
        {
            return Ok(leader);
        }
        let others = addresses.iter().filter(|address| !self.is_own(address));
        let limit = self.live.get(|config, _| config.leader_probe_limit);
        first_of(others, limit as usize, ask).await
    }

    /// This node, for a comparison with others.
    pub(crate) fn own(&self) -> Own {
        let status = self.replica.raft.status();
        // An idle leader has no lease between some of its heartbeats.
        let lately = dqlite_raft::boot_time().saturating_sub(self.replica.times.election * 3 / 4);
        Own {
            node: (self.id, self.config.address.clone()),
            report: Report {
                cluster: self.replica.affiliation.cluster(),
                members: self.replica.members(),
                extensions: dqlite_store::extension_names(),
                ..Report::default()
            },
            log: Log {
                term: status.term,
                committed: status.committed,
                end: status.log_end(),
            },
            has_majority: status.has_lease(lately),
            listed: self.config.canonical_cluster(),
        }
    }

    /// Returns true if this is the advertised address of this node.
    pub(crate) fn is_own(&self, address: &str) -> bool {
        canonical(address) == canonical(&self.config.address)
    }

    /// Requests the metadata of all members at the same time.
    pub(crate) async fn describe(
        &self,
        members: &[NodeInfo],
        limit: Duration,
    ) -> Vec<(u64, Option<Metadata>)> {
        let mut tasks = JoinSet::new();
        for NodeInfo { id, address, .. } in members.iter().cloned() {
            let own = (id == self.id).then(|| self.local.clone());
            let security = self.security.clone();
            tasks.spawn(async move {
                let peer = match own {
                    Some(local) => local.connect(limit).map_err(Into::into),
                    None => PeerClient::connect(&security, &address, limit).await,
                };
                match peer {
                    Ok(mut peer) => (id, peer.describe().await.ok()),
                    Err(_) => (id, None),
                }
            });
        }
        tasks.join_all().await
    }
}

/// Returns the first success, or the error of each address in order. At most `at_most` requests run
/// at the same time.
async fn first_of<'a, T: Send + 'static, A>(
    addresses: impl Iterator<Item = &'a String>,
    at_most: usize,
    ask: impl Fn(String) -> A,
) -> Result<T, Vec<Missing>>
where
    A: Future<Output = Result<T, String>> + Send + 'static,
{
    let mut missing = Vec::new();
    let mut tasks = JoinSet::new();
    let mut left = addresses.cloned();
    loop {
        for address in left.by_ref().take(at_most.saturating_sub(tasks.len())) {
            let asked = ask(address.clone());
            tasks.spawn(async move { asked.await.map_err(|reason| Missing::new(address, reason)) });
        }
        match tasks.join_next().await {
            Some(Ok(Ok(found))) => return Ok(found),
            Some(Ok(Err(reason))) => missing.push(reason),
            // The runtime reports a panic.
            Some(Err(_)) => {}
            None => break,
        }
    }
    missing.sort();
    Err(missing)
}

/// Asks one address for the leader. Follows one redirection, which must lead to a node that reports
/// itself.
pub(crate) async fn probe(security: &Security, address: &str) -> Result<LeaderClient, String> {
    let (mut peer, leader) = ask(security, address)
        .await
        .map_err(|reason| reason.to_string())?;
    let (id, named) = leader.ok_or("knows no leader")?;
    if canonical(&named) == canonical(address) {
        return Ok(LeaderClient {
            peer,
            id,
            address: named,
        });
    }
    let failed = |reason: String| format!("says {named} leads: {reason}");
    let (next, leader) = ask(security, &named)
        .await
        .map_err(|reason| failed(reason.to_string()))?;
    peer = next;
    match leader {
        Some((id, again)) if canonical(&again) == canonical(&named) => Ok(LeaderClient {
            peer,
            id,
            address: named,
        }),
        Some((_, other)) => Err(failed(format!("which says {other}"))),
        None => Err(failed("which knows no leader".to_owned())),
    }
}

/// Fails if this is not the leader of the node `own`. A member that gets no log learns the id of
/// its cluster here.
async fn verify(
    mut leader: LeaderClient,
    own: &Own,
    affiliation: &Affiliation,
) -> Result<LeaderClient, String> {
    let report = Report::ask(&mut leader.peer).await;
    let report = report.map_err(|reason| format!("ask {}: {reason}", leader.address))?;
    if let Some(why) = false_leader(own, leader.id, &report) {
        return Err(format!("{} {why}", leader.address));
    }
    let entry = report
        .member_at(&own.node.1)
        .filter(|it| it.id == own.node.0);
    if let (Some(id), Some(entry)) = (report.cluster, entry)
        && (own.log.end == 0 || entry.role == Role::Spare)
    {
        affiliation.set_cluster(id);
    }
    Ok(leader)
}

async fn ask(
    security: &Security,
    address: &str,
) -> Result<(PeerClient, Option<(u64, String)>), PeerError> {
    let mut peer = PeerClient::connect(security, address, REQUEST_TIMEOUT).await?;
    let leader = peer.leader().await?;
    Ok((peer, leader))
}

impl LeaderClient {
    /// The members, if the node still leads.
    pub(crate) async fn members(&mut self) -> Option<Vec<NodeInfo>> {
        match self.peer.leader().await {
            Ok(Some((id, _))) if id == self.id => self.peer.members().await.ok(),
            _ => None,
        }
    }

    /// Changes the membership. Waits for another change to end, but at most for `timeout`.
    pub(crate) async fn change(
        &mut self,
        request: &Request<'_>,
        limit: Duration,
    ) -> Result<(), PeerError> {
        let deadline = tokio::time::Instant::now() + limit;
        loop {
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            match self.peer.call_within(request, left).await {
                Err(PeerError::Refused(failure)) if is_busy(&failure) && !left.is_zero() => {
                    let pause = Duration::from_millis(fastrand::u64(50..250));
                    tokio::time::sleep(pause.min(left)).await;
                }
                answer => return answer.map(drop),
            }
        }
    }
}

fn is_busy(failure: &Failure) -> bool {
    failure.code == Code::BUSY
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn concurrent_probes_are_limited() {
        for at_most in [1, 3, 256] {
            let addresses: Vec<String> = (10..22).map(|n| format!("n{n}:1")).collect();
            let (now, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
            let refused = first_of(addresses.iter(), at_most, |_| {
                let (now, most) = (Arc::clone(&now), Arc::clone(&most));
                async move {
                    most.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                    tokio::task::yield_now().await;
                    now.fetch_sub(1, Ordering::Relaxed);
                    Err::<(), String>("no".to_owned())
                }
            });
            let refused = refused.await.unwrap_err();
            let asked: Vec<&String> = refused.iter().map(|one| &one.address).collect();
            assert_eq!(asked, addresses.iter().collect::<Vec<_>>());
            assert_eq!(most.load(Ordering::Relaxed), at_most.min(addresses.len()));
        }
    }
}
