//! Carries blocks of the page file to a member that catches up, or that repairs a page.
//!
//! ```text
//! member:  HEARTBEAT of schema 3 with its introduction; u64 index and u64 size of its ticket
//! peer:    a piece with the root of the offered snapshot
//! member:  u32 level, u32 number of blocks, u32 length of the name, the name, u32 for each index
//! peer:    a piece with these blocks; and so on
//! ```
//!
//! A member may send further requests before it has the answer; they are answered in order.
//!
//! Pieces are those of [`snapshot_transfer`](super::snapshot_transfer). An empty one is a refusal.
//! Three indexes name no ticket, and get no root:
//!
//! | index | the peer answers each request with |
//! | --- | --- |
//! | [`ANY_STATE`] | pages of its committed state |
//! | [`STATE_AT_POSITION`] | the same, once it has applied the position in place of the size |
//! | [`REWRITE`] | u64 position of the entry in which it has rewritten the pages as leader, or 0 |

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_raft::{Peer, Raft, Snapshot, SnapshotTicket};
use dqlite_store::{BlockRequest, BlockSource, MAX_REQUESTED_BLOCKS, PAGE_BYTES};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::download_progress::Progress;
use super::snapshot_transfer::{STEP_TIMEOUT, check_leader, connect, read_piece, write_piece};
use crate::channel::{Socket, Wait};
use crate::peer::client::Stream;
use crate::replica::Replica;
use crate::replica::dialer::Dialer;
use crate::replica::machine::Machine;
use crate::replica::records::internal_database;
use crate::replica::store_snapshot::store_offer;

pub(crate) const SCHEMA: u8 = 3;
/// Enough for a million databases.
const MAX_ROOT_BYTES: usize = 64 << 20;
const MAX_NAME_BYTES: u32 = 1024;
/// A member stores its own changes before its first request, and may limit its speed.
/// The leader stores its changes before it sends the root.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(5);
/// The time for a peer to reach a position. The leader holds a write lock meanwhile.
const POSITION_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

const ANY_STATE: u64 = 0;
const STATE_AT_POSITION: u64 = u64::MAX;
const REWRITE: u64 = u64::MAX - 1;

/// Answers the requests of a member that has introduced itself, until it closes the connection.
pub(crate) fn serve(replica: &Replica, member: u64, socket: &mut Socket) -> io::Result<()> {
    let mut words = [[0; 8]; 2];
    socket.read_exact(words.as_flattened_mut(), Wait::within(Some(STEP_TIMEOUT)))?;
    let [index, bytes] = words.map(u64::from_le_bytes);

    match index {
        ANY_STATE => {
            let snapshot = replica.store.snapshot();
            answer_requests(socket, |request| snapshot.read_blocks(request))
        }
        STATE_AT_POSITION => {
            let (raft, position) = (&replica.raft, bytes);
            raft.want_commits();
            let deadline = Instant::now() + POSITION_TIMEOUT;
            if raft
                .wait_for(deadline, |it| it.applied >= position)
                .is_none()
            {
                return write_piece(socket, &[]);
            }

            let snapshot = replica.store.snapshot();
            answer_requests(socket, |request| snapshot.read_blocks_or_marks(request))
        }
        REWRITE => answer_requests(socket, |request| {
            let position = rewrite(replica, member, request)?;
            Ok(position.unwrap_or(0).to_le_bytes().to_vec())
        }),
        _ => serve_offer(replica, member, index, bytes, socket),
    }
}

fn serve_offer(
    replica: &Replica,
    member: u64,
    index: u64,
    bytes: u64,
    socket: &mut Socket,
) -> io::Result<()> {
    let ticket = SnapshotTicket {
        index,
        bytes,
        is_paged: true,
    };
    let Some(offer) = replica.raft.offered(member, ticket) else {
        return write_piece(socket, &[]);
    };

    let mut peers = replica.replicating_peers();
    let ask_peers = |request| ask_all(replica, &mut peers, &request);
    let (snapshot, root) = store_offer(&*offer, ask_peers).inspect_err(|reason| {
        tracing::error!("store the snapshot for node {member}: {reason}");
    })?;

    // Only raft keeps the pages from here on. A slow or frozen member must not keep the space of a
    // dropped database after its offer has ended.
    let offered = Arc::downgrade(&snapshot);
    drop((snapshot, offer));
    write_piece(socket, &root)?;

    let damage = &replica.resources.damage;
    answer_requests(socket, |request| {
        let snapshot = offered.upgrade();
        let snapshot = snapshot.ok_or_else(|| io::Error::other("the offer has ended"))?;
        damage.read_offered_blocks(&snapshot, request)
    })
}

/// Ends with the first error, which the member sees as a refusal.
fn answer_requests(
    socket: &mut Socket,
    answer: impl Fn(&BlockRequest) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    loop {
        let piece = answer(&read_request(socket)?);
        write_piece(socket, piece.as_deref().unwrap_or_default())?;
        piece?;
    }
}

/// Rewrites pages as the leader, for the member that has lost them. Returns a position at or after
/// the entry; `None` if no member has any of the pages.
fn rewrite(replica: &Replica, member: u64, request: &BlockRequest) -> io::Result<Option<u64>> {
    let name = str::from_utf8(&request.database).map_err(io::Error::other)?;
    let indexes = request.indexes.iter();
    let numbers: Vec<u32> = indexes.map(|index| index.wrapping_add(1)).collect();

    // This runs under the write lock, so the position covers all changes of the lacking pages.
    let ask_peers = |lacking: BlockRequest| {
        let position = replica.raft.status().committed;
        let mut peers = replica.replicating_peers();
        peers.retain(|peer| peer.id != member);
        peers.into_iter().filter_map(move |peer| {
            let words = [STATE_AT_POSITION, position];
            let client = Client::connect(dialer(replica).ok()?, &peer, words, PEER_TIMEOUT);
            client.ok()?.blocks(&lacking).ok()
        })
    };

    let target = internal_database::target(&replica.store, name);
    let Some(entry) = target
        .rewrite(&numbers, ask_peers)
        .map_err(io::Error::other)?
    else {
        return Ok(None);
    };

    // The wait has a deadline, because the caller may be the thread that frees disk space.
    let deadline = Instant::now() + STEP_TIMEOUT;
    if replica
        .raft
        .wait_for(deadline, |_| entry.is_decided())
        .is_none()
    {
        return Err(io::ErrorKind::TimedOut.into());
    }
    entry.wait().map_err(io::Error::other)?;
    Ok(Some(replica.raft.status().committed))
}

/// Fetches the pages of a ticket that this node lacks. Raft repeats the ticket after a failure.
pub(in crate::replica) fn fetch(
    dialer: &Dialer,
    raft: &Raft,
    machine: &Machine,
    leader: &Peer,
    ticket: SnapshotTicket,
) -> io::Result<Arc<dyn Snapshot>> {
    let mut client = Client::connect(dialer, leader, [ticket.index, ticket.bytes], STEP_TIMEOUT)?;
    let root = client.root(raft, leader)?;
    let state = &dialer.network.state;
    let progress = Progress::new(
        state,
        dialer.bytes_per_second,
        &leader.address,
        ticket.bytes,
    );

    thread::scope(|scope| {
        // The store limits its open requests, and so the length of these queues.
        let (requests, unsent_requests) = mpsc::channel();
        let (received_answers, answers) = mpsc::channel();
        let (used_buffers, free_buffers) = mpsc::channel();
        let receive = move || {
            if let Err(reason) = client.relay(&unsent_requests, &received_answers, &free_buffers) {
                // The attempt may have ended for another reason already.
                let _ = received_answers.send(Err(reason));
            }
        };
        thread::Builder::new()
            .name("dqlite-receive".to_owned())
            .spawn_scoped(scope, receive)?;

        // The thread ends after this value is dropped, so it must not outlive the closure.
        let mut download = Download {
            raft,
            leader,
            progress,
            requests,
            answers,
            used_buffers,
        };
        let snapshot = machine.catch_up(ticket, &root, &mut download)?;

        let (address, kibibytes) = (&leader.address, download.progress.received() >> 10);
        tracing::info!("the snapshot from {address} is complete; {kibibytes} KiB were fetched");
        Ok(snapshot)
    })
}

/// The store's side of a transfer. Another thread has the connection, so that the leader can send
/// while this one waits for the disk or the speed limit.
struct Download<'a> {
    raft: &'a Raft,
    leader: &'a Peer,
    progress: Progress<'a>,
    requests: mpsc::Sender<BlockRequest>,
    answers: mpsc::Receiver<io::Result<Vec<u8>>>,
    used_buffers: mpsc::Sender<Vec<u8>>,
}

impl BlockSource for Download<'_> {
    fn send(&mut self, request: &BlockRequest) -> io::Result<()> {
        // If the thread has ended, its error waits among the answers.
        let _ = self.requests.send(request.clone());
        Ok(())
    }

    fn receive(&mut self, _: &BlockRequest) -> io::Result<Vec<u8>> {
        check_leader(self.raft, self.leader)?;

        // The thread has a timeout for each answer.
        let blocks = self.answers.recv().map_err(io::Error::other)??;
        thread::sleep(self.progress.add(blocks.len() as u64));
        Ok(blocks)
    }

    fn recycle(&mut self, answer: Vec<u8>) {
        // If the thread has ended, nobody needs the memory.
        let _ = self.used_buffers.send(answer);
    }
}

/// Returns the answers of those peers that have the pages. A silent peer leaves the list, so that
/// it delays the caller only once.
pub(in crate::replica) fn ask_all(
    replica: &Replica,
    peers: &mut Vec<Peer>,
    request: &BlockRequest,
) -> Vec<Vec<u8>> {
    let mut answers = Vec::new();
    peers.retain(|peer| match ask(replica, peer, request) {
        Ok(pages) => {
            answers.push(pages);
            true
        }
        Err(reason) => {
            tracing::debug!("ask {} for a page: {reason}", peer.address);
            reason.kind() != io::ErrorKind::TimedOut
        }
    });
    answers
}

/// Asks a member for pages of its committed state.
fn ask(replica: &Replica, peer: &Peer, request: &BlockRequest) -> io::Result<Vec<u8>> {
    Client::connect(dialer(replica)?, peer, [ANY_STATE, 0], PEER_TIMEOUT)?.blocks(request)
}

/// Lets the leader rewrite pages that this node has lost. Returns the result of [`rewrite`].
pub(in crate::replica) fn request_rewrite(
    replica: &Replica,
    request: &BlockRequest,
) -> io::Result<Option<u64>> {
    let Some(leader) = replica.raft.topology().leader else {
        return Err(io::Error::other("no leader is known"));
    };
    if leader.id == replica.own.id {
        return rewrite(replica, leader.id, request);
    }

    let mut client = Client::connect(dialer(replica)?, &leader, [REWRITE, 0], STEP_TIMEOUT)?;
    let answer = client.exchange(&encode_request(request), size_of::<u64>(), Vec::new())?;
    let position = answer.try_into().or(Err(io::ErrorKind::InvalidData))?;
    Ok(Some(u64::from_le_bytes(position)).filter(|position| *position > 0))
}

fn dialer(replica: &Replica) -> io::Result<&Dialer> {
    let dialer = replica.dialer.as_deref();
    dialer.ok_or_else(|| io::ErrorKind::NotConnected.into())
}

struct Client<'a> {
    dialer: &'a Dialer,
    stream: Box<dyn Stream>,
    /// The time for the connection, and for each request.
    step_timeout: Duration,
}

impl<'a> Client<'a> {
    fn connect(
        dialer: &'a Dialer,
        peer: &Peer,
        request: [u64; 2],
        step_timeout: Duration,
    ) -> io::Result<Self> {
        let connected =
            async { timeout(step_timeout, connect(dialer, peer, SCHEMA, &request)).await? };
        let stream = dialer.network.runtime.block_on(connected)?;
        Ok(Self {
            dialer,
            stream,
            step_timeout,
        })
    }

    /// Waits for the root while that node leads. A new request would only make it store again.
    fn root(&mut self, raft: &Raft, leader: &Peer) -> io::Result<Vec<u8>> {
        let mut root = Vec::new();
        let leadership_ends = async {
            while check_leader(raft, leader).is_ok() {
                sleep(LEADER_CHECK_INTERVAL).await;
            }
            Err(io::Error::other("the other node no longer leads"))
        };
        let received = async {
            let read = read_piece(&mut *self.stream, MAX_ROOT_BYTES, &mut root);
            tokio::select! {
                read = timeout(REQUEST_TIMEOUT, read) => read?,
                ended = leadership_ends => ended,
            }
        };

        self.dialer.network.runtime.block_on(received)?;
        unless_refused(root)
    }

    fn blocks(&mut self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        let max_bytes = request.indexes.len() * PAGE_BYTES;
        self.exchange(&encode_request(request), max_bytes, Vec::new())
    }

    /// Sends requests as they come, and passes on the answers, until either queue is closed.
    fn relay(
        &mut self,
        requests: &mpsc::Receiver<BlockRequest>,
        answers: &mpsc::Sender<io::Result<Vec<u8>>>,
        free_buffers: &mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<()> {
        // The size of each answer that is due.
        let mut expected_bytes = VecDeque::new();
        loop {
            let mut unsent = Vec::new();
            if expected_bytes.is_empty() {
                unsent.extend(requests.recv().ok());
            }
            unsent.extend(requests.try_iter());

            let mut encoded = Vec::new();
            for request in &unsent {
                encoded.extend(encode_request(request));
                expected_bytes.push_back(request.indexes.len() * PAGE_BYTES);
            }
            let Some(max_bytes) = expected_bytes.pop_front() else {
                return Ok(());
            };

            let buffer = free_buffers.try_recv().unwrap_or_default();

            // The open requests have a few KiB. They fit into the buffers of the connection, even
            // while the peer waits until its answer is read.
            let blocks = self.exchange(&encoded, max_bytes, buffer)?;
            if answers.send(Ok(blocks)).is_err() {
                return Ok(());
            }
        }
    }

    /// Sends requests, if there are any, and receives the next answer. It replaces all of `piece`.
    fn exchange(
        &mut self,
        requests: &[u8],
        max_bytes: usize,
        mut piece: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let exchange = async {
            self.stream.write_all(requests).await?;
            self.stream.flush().await?;
            read_piece(&mut *self.stream, max_bytes, &mut piece).await
        };
        self.dialer
            .network
            .runtime
            .block_on(async { timeout(self.step_timeout, exchange).await? })?;
        unless_refused(piece)
    }
}

fn unless_refused(piece: Vec<u8>) -> io::Result<Vec<u8>> {
    if piece.is_empty() {
        return Err(io::Error::other("the other node cannot send it"));
    }
    Ok(piece)
}

fn encode_request(request: &BlockRequest) -> Vec<u8> {
    let head = [
        request.level.into(),
        request.indexes.len(),
        request.database.len(),
    ];
    let head = head.map(|number| {
        u32::try_from(number)
            .expect("a small request")
            .to_le_bytes()
    });
    let mut bytes = [head.as_flattened(), &request.database].concat();
    bytes.extend(request.indexes.iter().flat_map(|index| index.to_le_bytes()));
    bytes
}

fn read_request(socket: &mut Socket) -> io::Result<BlockRequest> {
    let mut head = [[0; 4]; 3];
    socket.read_exact(head.as_flattened_mut(), Wait::within(Some(REQUEST_TIMEOUT)))?;
    let [level, count, name_bytes] = head.map(u32::from_le_bytes);
    let is_small = count as usize <= MAX_REQUESTED_BLOCKS && name_bytes <= MAX_NAME_BYTES;
    let (true, Ok(level)) = (is_small, u8::try_from(level)) else {
        return Err(io::Error::other("a request for blocks is too large"));
    };
    let (mut database, mut indexes) = (vec![0; name_bytes as usize], vec![[0; 4]; count as usize]);
    socket.read_exact(&mut database, Wait::within(Some(STEP_TIMEOUT)))?;
    socket.read_exact(indexes.as_flattened_mut(), Wait::within(Some(STEP_TIMEOUT)))?;
    let indexes = indexes.into_iter().map(u32::from_le_bytes).collect();
    Ok(BlockRequest {
        database,
        level,
        indexes,
    })
}
