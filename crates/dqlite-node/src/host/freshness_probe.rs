//! Finds out how old the databases of this node may be.
//!
//! ```text
//! leader:   a majority of voters knows no newer term ─► it led when it began to ask
//! follower: the leader tells the end of its log, and since when it may not lead any more
//!           ─► when that end is applied here, the databases are as new as the question
//! ```
//!
//! Only answers to questions count, because a message can have waited for any time: a process that
//! was frozen finds old messages in its sockets. Nobody is asked while nobody wants to know.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{Capabilities, NodeInfo, Request, Response, Role};
use dqlite_raft::boot_time;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::peer::cluster_id::ClusterId;
use crate::peer::report::Report;
use crate::status::sessions::PROBE_DATABASE;
use crate::tls::Security;

/// Pause between two questions while somebody wants to know.
const INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a question, and for applying what it has shown.
const LIMIT: Duration = Duration::from_millis(500);
/// The leader answers its followers when it knows more than it knew this long ago.
const LEADER_AGE: Duration = Duration::from_millis(20);
/// Pause between two looks at what is applied.
const POLL: Duration = Duration::from_millis(1);
/// Pause after a question without a result.
const RETRY: Duration = Duration::from_millis(10);

/// Keeps the age up to date while somebody wants to know it.
pub(crate) async fn run(node: Arc<NodeContext>) {
    let (mut peers, freshness) = (HashMap::new(), &node.replica.freshness);
    loop {
        tokio::select! {
            () = freshness.ask.notified() => {}
            () = sleep(INTERVAL), if freshness.is_wanted() => {}
        }
        match timeout(LIMIT * 2, confirm(&node, &mut peers)).await {
            Ok(Some(at)) => freshness.confirm(at),
            // Another question at once would have the same result.
            _ => sleep(RETRY).await,
        }
        freshness.answered.notify_waiters();
    }
}

type Peers = HashMap<String, PeerClient>;

/// Returns a time before which everything that was committed is applied here.
async fn confirm(node: &NodeContext, peers: &mut Peers) -> Option<Duration> {
    let (started, raft) = (boot_time(), &node.replica.raft);
    let status = raft.status();
    let (at, log_end) = if status.is_elected() {
        let is_leader = ask_voters(node, peers, status.term, &node.replica.members()).await;
        let now = raft.status();
        if !is_leader || !now.is_elected() || now.term != status.term {
            return None;
        }
        (started, status.log_end())
    } else {
        let address = raft
            .topology()
            .leader
            .filter(|leader| leader.id != node.id)?
            .address;
        let peer = peers.remove(&address);
        let cluster = node.replica.affiliation.cluster();
        let (peer, answer) = ask(&node.security, cluster, &address, peer, LEADER_AGE)
            .await
            .ok()?;
        peers.insert(address, peer);
        (started.checked_sub(answer.age?)?, answer.log_end)
    };
    let deadline = Instant::now() + LIMIT;
    while raft.status().applied < log_end {
        if Instant::now() >= deadline {
            return None;
        }
        sleep(POLL).await;
    }
    Some(at)
}

/// Returns true if a majority of voters knows no newer term than this leader.
async fn ask_voters(
    node: &NodeContext,
    peers: &mut Peers,
    term: u64,
    members: &[NodeInfo],
) -> bool {
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    let (own, others): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.id == node.id);
    let needed = usize::midpoint(own.len(), others.len()) + 1;
    let mut agreed = own.len();
    let mut questions = JoinSet::new();
    for voter in others {
        let (address, peer) = (voter.address.clone(), peers.remove(&voter.address));
        let (security, cluster) = (node.security.clone(), node.replica.affiliation.cluster());
        questions.spawn(async move {
            let answer = ask(&security, cluster, &address, peer, Duration::ZERO).await;
            (address, answer)
        });
    }
    while agreed < needed
        && let Some(answered) = questions.join_next().await
    {
        if let Ok((address, Ok((peer, answer)))) = answered {
            peers.insert(address, peer);
            agreed += usize::from(answer.term <= term);
        }
    }
    // The other answers are still read, so that their connections can be used again.
    while let Some(Ok((address, Ok((peer, _))))) = questions.try_join_next() {
        peers.insert(address, peer);
    }
    agreed >= needed && needed > 0
}

/// What another node knows.
#[derive(Clone, Copy, Debug)]
struct PeerPosition {
    term: u64,
    log_end: u64,
    age: Option<Duration>,
}

/// Asks another node. It answers at once if `max_age` is zero; otherwise when its databases are at
/// most this old, or after the timeout.
async fn ask(
    security: &Security,
    cluster: Option<ClusterId>,
    address: &str,
    peer: Option<PeerClient>,
    max_age: Duration,
) -> Result<(PeerClient, PeerPosition), PeerError> {
    let mut peer = match peer {
        Some(peer) => peer,
        None => connect(security, cluster, address).await?,
    };
    let limit = if max_age.is_zero() {
        Duration::ZERO
    } else {
        LIMIT
    };
    let request = Request::Position {
        index: 0,
        max_age_ms: millis(max_age),
        timeout_ms: millis(limit),
    };
    let position = peer.position(&request, LIMIT * 2).await?;
    let (term, log_end, age) = (position.term, position.log_end, position.age());
    Ok((peer, PeerPosition { term, log_end, age }))
}

/// Opens a connection for questions. Other servers would open a database instead.
async fn connect(
    security: &Security,
    cluster: Option<ClusterId>,
    address: &str,
) -> Result<PeerClient, PeerError> {
    let mut peer = PeerClient::connect(security, address, LIMIT).await?;
    let welcome = peer.call(&Request::Client { id: 0 }).await?;
    let knows = matches!(
        welcome,
        Response::Welcome { heartbeat_timeout_ms }
            if Capabilities::from_welcome(heartbeat_timeout_ms).reads_locally()
    );
    if !knows {
        return Err(io::Error::from(io::ErrorKind::Unsupported).into());
    }
    // The answers of another node would be taken for those of the member.
    let report = Report::ask(&mut peer).await?;
    let conflict = ClusterId::conflict(cluster, report.cluster);
    if conflict.is_some() || report.other_address(address).is_some() {
        return Err(io::Error::other("another node answers there").into());
    }
    peer.call(&Request::open_locally(PROBE_DATABASE)).await?;
    Ok(peer)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
