//! A connection to another voter, to learn whether it is alive and busy, and when its process ends.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_proto::{Capabilities, NodeInfo, Request, RequestKind, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{interval, sleep, timeout};

use crate::node_context::NodeContext;
use crate::peer::ClusterTopology;
use crate::peer::client::{PeerClient, PeerError, Stream};
use crate::peer::link_protocol::{Activity, MESSAGE_BYTES, SCHEMA, answered, question};
use crate::time::{micros, process_time};

/// Timeout for opening a link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time before a failed link is opened again.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The same if the other node does not support links: it may be replaced by a newer one.
const UNSUPPORTED_DELAY: Duration = Duration::from_secs(30);
/// A question is asked at least this often. A link without an answer for as long is closed.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// Number of unanswered questions.
const MAX_PENDING: usize = 32;
/// Pauses between attempts to connect to a node whose link has ended. The kernel may close its port
/// a moment after its connections.
const PORT_CHECKS: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(1),
    Duration::from_millis(4),
    Duration::from_millis(10),
    Duration::from_millis(20),
    Duration::from_millis(40),
    Duration::from_millis(80),
];

/// The link to one voter; it closes when this is dropped.
#[derive(Debug)]
pub(super) struct Link {
    address: String,
    excused: Arc<AtomicU64>,
    questions: mpsc::Sender<bool>,
    task: JoinHandle<()>,
}

impl Link {
    /// Opens the link, and opens it again when it ends. `ends` gets the id of the other node if its
    /// process ends while it leads.
    pub(super) fn open(
        node: &Arc<NodeContext>,
        ends: mpsc::Sender<u64>,
        other: NodeInfo,
        topologies: watch::Receiver<ClusterTopology>,
    ) -> Self {
        let (questions, asked) = mpsc::channel(MAX_PENDING);
        let excused = Arc::new(AtomicU64::new(0));
        let task = Task {
            node: Arc::clone(node),
            ends,
            other,
            topologies,
            excused: Arc::clone(&excused),
            questions: asked,
        };
        Self {
            address: task.other.address.clone(),
            excused,
            questions,
            task: tokio::spawn(task.run()),
        }
    }

    /// Returns true if this is the link to `member`.
    pub(super) fn leads_to(&self, id: u64, member: &NodeInfo) -> bool {
        member.id == id && member.address == self.address
    }

    /// Asks whether the other node is alive and busy. `busy` is true if the own raft is.
    pub(super) fn ask(&self, busy: bool) {
        // If the queue is full, enough questions wait for an answer.
        let _ = self.questions.try_send(busy);
    }

    /// The last time at which the other node was alive while its or the own raft was busy.
    pub(super) fn excused_until(&self) -> Option<Duration> {
        let micros = self.excused.load(Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Task {
    node: Arc<NodeContext>,
    ends: mpsc::Sender<u64>,
    other: NodeInfo,
    topologies: watch::Receiver<ClusterTopology>,
    excused: Arc<AtomicU64>,
    questions: mpsc::Receiver<bool>,
}

impl Task {
    async fn run(mut self) {
        loop {
            let delay = match self.connect().await {
                Ok(Some(stream)) => {
                    let ended = self.exchange(stream).await;
                    tracing::debug!("link to {} ended: {ended:?}", self.other.address);
                    if matches!(ended, Ok(Activity::Stopping)) {
                        sleep(self.node.replica.election_timeout() / 2).await;
                    }
                    self.check_leader().await;
                    RECONNECT_DELAY
                }
                Ok(None) => UNSUPPORTED_DELAY,
                Err(reason) => {
                    tracing::debug!("link to {}: {reason}", self.other.address);
                    RECONNECT_DELAY
                }
            };
            // The other node may be the new leader, whose end must be noticed.
            tokio::select! {
                () = sleep(delay) => {}
                Ok(()) = self.topologies.changed() => {}
            }
        }
    }

    /// Opens the link; `None` if the other node does not support it.
    async fn connect(&self) -> Result<Option<Box<dyn Stream>>, PeerError> {
        let address = &self.other.address;
        let mut peer = PeerClient::connect(&self.node.security, address, CONNECT_TIMEOUT).await?;
        let client = Request::Client { id: self.node.id };
        let Response::Welcome {
            heartbeat_timeout_ms,
        } = peer.call(&client).await?
        else {
            return Ok(None);
        };
        if !Capabilities::from_welcome(heartbeat_timeout_ms).interrupts() {
            return Ok(None);
        }
        let mut stream = peer.into_stream();
        let replica = &self.node.replica;
        let hello = replica
            .affiliation
            .introduction(&replica.own, self.other.id);
        let hello = hello.encode(RequestKind::HEARTBEAT, SCHEMA);
        let mut answer = [0; MESSAGE_BYTES];
        let introduced = async {
            stream.write_all(&hello).await?;
            stream.flush().await?;
            stream.read_exact(&mut answer).await
        };
        match timeout(CONNECT_TIMEOUT, introduced).await {
            Ok(read) => read?,
            Err(_) => return Err(PeerError::Timeout(CONNECT_TIMEOUT)),
        };
        Ok(answered(answer).map(|_| stream))
    }

    /// Asks and records the answers until the link ends. Returns the last activity: after a planned
    /// stop the successor is already elected.
    async fn exchange(&mut self, stream: Box<dyn Stream>) -> io::Result<Activity> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut pending: VecDeque<(Duration, bool)> = VecDeque::new();
        let mut keepalive = interval(KEEPALIVE);
        let (mut answer, mut filled) = ([0; MESSAGE_BYTES], 0);
        loop {
            let busy = tokio::select! {
                read = reader.read(&mut answer[filled..]) => {
                    match read? {
                        0 => return Ok(Activity::Regular),
                        read => filled += read,
                    }
                    if filled == MESSAGE_BYTES {
                        filled = 0;
                        let activity = answered(answer).ok_or(io::ErrorKind::InvalidData)?;
                        if activity == Activity::Stopping {
                            return Ok(activity);
                        }
                        let (asked, own_busy) =
                            pending.pop_front().ok_or(io::ErrorKind::InvalidData)?;
                        self.record(asked, own_busy, activity);
                    }
                    continue;
                }
                Some(busy) = self.questions.recv() => busy,
                _ = keepalive.tick() => {
                    let oldest = pending.front().map(|(at, _)| *at);
                    if oldest.is_some_and(|at| process_time().saturating_sub(at) >= KEEPALIVE) {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    false
                }
            };
            if pending.len() < MAX_PENDING {
                pending.push_back((process_time(), busy));
                writer.write_all(&question()).await?;
                writer.flush().await?;
            }
        }
    }

    /// An answer proves that the other node was alive when it was asked, not later.
    fn record(&self, asked: Duration, own_busy: bool, activity: Activity) {
        if activity == Activity::LargeMessage {
            self.node.replica.signals.clock.record_progress();
        }
        if own_busy || activity != Activity::Regular {
            self.excused.store(micros(asked), Ordering::Relaxed);
        }
    }

    /// Tells the detector if the other node was the leader and its process has ended.
    async fn check_leader(&self) {
        let seen = self.topologies.borrow().leader.as_ref().map(|(id, _)| *id);
        // The topology may be older than the last election.
        let newest = self.node.replica.raft.topology().leader.map(|it| it.id);
        if [seen, newest].contains(&Some(self.other.id)) && has_ended(&self.other.address).await {
            // The detector ends with the node.
            let _ = self.ends.send(self.other.id).await;
        }
    }
}

/// Returns true if the port at this address refuses connections. The process has then probably
/// ended. An address that does not answer tells nothing.
async fn has_ended(address: &str) -> bool {
    for pause in PORT_CHECKS {
        sleep(pause).await;
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => {}
            // The port was closed while this connection waited to be accepted.
            Ok(Err(reason)) if reason.kind() == io::ErrorKind::ConnectionReset => {}
            Ok(Err(reason)) => return reason.kind() == io::ErrorKind::ConnectionRefused,
            Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn closed_port_means_ended_process() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(!has_ended(&address).await);
        drop(listener);
        assert!(has_ended(&address).await);
        // The label is too long for DNS, so the resolver fails without a request.
        let unresolvable = format!("{}:1", "a".repeat(64));
        assert!(!has_ended(&unresolvable).await);
    }
}
