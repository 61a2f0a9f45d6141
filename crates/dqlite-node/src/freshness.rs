//! Knows how old the databases of this node may be.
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
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_proto::{AnyRequest, Capabilities, NodeInfo, Request, Response, Role};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::engine::raft_clock::process_time;
use crate::engine::raft_memory::{self, RaftState};
use crate::membership::leader_watch::EngineView;
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::tls::Security;

/// Pause between two questions while somebody wants to know.
const INTERVAL: Duration = Duration::from_millis(100);
/// The questions end when nobody has wanted to know for so long.
const INTEREST: Duration = Duration::from_secs(5);
/// Time limit of a question, and for applying what it has shown.
const LIMIT: Duration = Duration::from_millis(500);
/// The leader answers its followers when it knows more than it knew this long ago.
const LEADER_AGE: Duration = Duration::from_millis(20);
/// Pause between two looks at what is applied.
const POLL: Duration = Duration::from_millis(1);
/// Pause after a question without a result.
const RETRY: Duration = Duration::from_millis(10);
/// Name for the connections to other nodes, which read no database.
const NO_DATABASE: &str = "position";

/// How old the databases of this node may be.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// All that was committed before is applied here. In microseconds of the process; 0: unknown.
    confirmed: AtomicU64,
    /// When somebody last wanted to know.
    wanted: AtomicU64,
    ask: Notify,
    answered: Notify,
}

impl Freshness {
    /// The age; `None` if it is unknown.
    pub(crate) fn age(&self) -> Option<Duration> {
        let now = process_time();
        let wanted = self.wanted.swap(micros(now), Ordering::Relaxed);
        if wanted == 0 || now.saturating_sub(Duration::from_micros(wanted)) > INTEREST / 2 {
            // Perhaps nobody is asked at the moment.
            self.ask.notify_one();
        }
        let confirmed = self.confirmed.load(Ordering::Acquire);
        (confirmed > 0).then(|| now.saturating_sub(Duration::from_micros(confirmed)))
    }

    /// Returns true as soon as the databases are at most so old, or false at the deadline.
    pub(crate) async fn wait(&self, max_age: Duration, deadline: Instant) -> bool {
        loop {
            let answered = self.answered.notified();
            if self.age().is_some_and(|age| age <= max_age) {
                return true;
            }
            self.ask.notify_one();
            if timeout_at(deadline, answered).await.is_err() {
                return false;
            }
        }
    }

    fn is_wanted(&self) -> bool {
        let wanted = Duration::from_micros(self.wanted.load(Ordering::Relaxed));
        !wanted.is_zero() && process_time().saturating_sub(wanted) < INTEREST
    }

    fn confirm(&self, at: Duration) {
        self.confirmed.fetch_max(micros(at), Ordering::AcqRel);
    }
}

/// Waits until this node has applied the log up to a position, or until the deadline.
pub(crate) async fn wait_until_applied(index: u64, deadline: Instant) -> bool {
    loop {
        if raft_memory::read().is_some_and(|raft| raft.applied >= index) {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL).await;
    }
}

/// Keeps the age up to date. Runs until the engine's view ends.
pub(crate) async fn run(
    node: Arc<NodeContext>,
    freshness: Arc<Freshness>,
    mut views: watch::Receiver<EngineView>,
) {
    let mut peers = HashMap::new();
    loop {
        let pause = async {
            if freshness.is_wanted() {
                sleep(INTERVAL).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = freshness.ask.notified() => {}
            () = pause => {}
            changed = views.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        }
        let view = views.borrow().clone();
        match timeout(LIMIT * 2, confirm(&node, &mut peers, &view)).await {
            Ok(Some(at)) => freshness.confirm(at),
            // Another question at once would have the same result.
            _ => sleep(RETRY).await,
        }
        freshness.answered.notify_waiters();
    }
}

type Peers = HashMap<String, PeerClient>;

/// Returns a time before which everything that was committed is applied here.
async fn confirm(node: &NodeContext, peers: &mut Peers, view: &EngineView) -> Option<Duration> {
    let started = process_time();
    let raft = raft_memory::read()?;
    let (at, log_end) = if raft.leads {
        // The view may lack new voters, and these may have elected another leader.
        let mut engine = PeerClient::connect_to_engine(&node.engine, LIMIT)
            .await
            .ok()?;
        let members = engine.members().await.ok()?;
        let is_leader = ask_voters(node, peers, raft, &members).await;
        let now = raft_memory::read()?;
        if !is_leader || !now.leads || now.term != raft.term {
            return None;
        }
        (started, raft.log_end())
    } else {
        let (id, address) = view.leader.as_ref()?;
        if *id == node.id {
            return None;
        }
        let peer = peers.remove(address);
        let asked = ask(&node.security, address, peer, LEADER_AGE).await;
        let (peer, answer) = asked.ok()?;
        peers.insert(address.clone(), peer);
        (started.checked_sub(answer.age?)?, answer.log_end)
    };
    let applied = wait_until_applied(log_end, Instant::now() + LIMIT).await;
    applied.then_some(at)
}

/// Returns true if a majority of voters knows no newer term than this leader.
async fn ask_voters(
    node: &NodeContext,
    peers: &mut Peers,
    raft: RaftState,
    members: &[NodeInfo],
) -> bool {
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    let (own, others): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.id == node.id);
    let needed = usize::midpoint(own.len(), others.len()) + 1;
    let mut agreed = own.len();
    let mut questions = JoinSet::new();
    for voter in others {
        let (address, peer) = (voter.address.clone(), peers.remove(&voter.address));
        let security = node.security.clone();
        questions.spawn(async move {
            let answer = ask(&security, &address, peer, Duration::ZERO).await;
            (address, answer)
        });
    }
    while agreed < needed
        && let Some(answered) = questions.join_next().await
    {
        if let Ok((address, Ok((peer, answer)))) = answered {
            peers.insert(address, peer);
            agreed += usize::from(answer.term <= raft.term);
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
/// most so old, or after the time limit.
async fn ask(
    security: &Security,
    address: &str,
    peer: Option<PeerClient>,
    max_age: Duration,
) -> Result<(PeerClient, PeerPosition), PeerError> {
    let mut peer = match peer {
        Some(peer) => peer,
        None => connect(security, address).await?,
    };
    let limit = if max_age.is_zero() {
        Duration::ZERO
    } else {
        LIMIT
    };
    let request = AnyRequest::Position {
        index: 0,
        max_age_ms: millis(max_age),
        timeout_ms: millis(limit),
    };
    let position = peer.position(&request, LIMIT * 2).await?;
    let (term, log_end, age) = (position.term, position.log_end, position.age());
    Ok((peer, PeerPosition { term, log_end, age }))
}

/// Opens a connection for questions. Other servers would open a database instead.
async fn connect(security: &Security, address: &str) -> Result<PeerClient, PeerError> {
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
    peer.call(&Request::open_locally(NO_DATABASE)).await?;
    Ok(peer)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
