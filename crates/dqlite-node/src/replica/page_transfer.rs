//! Carries blocks of the page file to a member that catches up, or that repairs a page.
//!
//! ```text
//! member:  HEARTBEAT of schema 3 with its introduction; u64 index and u64 size of its ticket
//! peer:    a piece with the root of the offered snapshot
//! member:  u32 level, u32 number of blocks, u32 length of the name, the name, u32 for each index
//! peer:    a piece with these blocks; and so on
//! ```
//!
//! Index 0 asks for the peer's committed state, and gets no root. Pieces are those of
//! [`snapshot_transfer`](super::snapshot_transfer). An empty one is a refusal.

use std::io;
use std::sync::Arc;
use std::thread;

use dqlite_raft::{Peer, Raft, Snapshot, SnapshotTicket};
use dqlite_store::{BlockRequest, MAX_REQUESTED_BLOCKS, PAGE_BYTES};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::Replica;
use super::dialer::Dialer;
use super::download_progress::Progress;
use super::machine::{Machine, store_offer};
use super::snapshot_transfer::{STEP_TIMEOUT, check_leader, connect, read_piece, write_piece};
use crate::channel::{Socket, Wait};
use crate::peer::client::Stream;

pub(crate) const SCHEMA: u8 = 3;
/// Enough for a million databases.
const MAX_ROOT_BYTES: usize = 64 << 20;
const MAX_NAME_BYTES: u32 = 1024;
/// A member stores its own changes before its first request, and may limit its speed.
const REQUEST_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(5);

/// Answers the requests of a member that has introduced itself, until it closes the connection.
pub(crate) fn serve(replica: &Replica, member: u64, socket: &mut Socket) -> io::Result<()> {
    let mut words = [[0; 8]; 2];
    socket.read_exact(words.as_flattened_mut(), Wait::within(Some(STEP_TIMEOUT)))?;
    let [index, bytes] = words.map(u64::from_le_bytes);
    let ticket = SnapshotTicket {
        index,
        bytes,
        is_paged: true,
    };
    let snapshot = if index == 0 {
        replica.store.snapshot()
    } else if let Some(offer) = replica.raft.offered(member, ticket) {
        let (snapshot, root) = store_offer(&*offer).inspect_err(|reason| {
            tracing::error!("store the snapshot for node {member}: {reason}");
        })?;
        write_piece(socket, &root)?;
        snapshot
    } else {
        return write_piece(socket, &[]);
    };
    loop {
        let blocks = snapshot.read_blocks(&read_request(socket)?);
        write_piece(socket, blocks.as_deref().unwrap_or_default())?;
        blocks?;
    }
}

/// Fetches the pages of a ticket that this node lacks. Raft repeats the ticket after a failure.
pub(super) fn fetch(
    dialer: &Dialer,
    raft: &Raft,
    machine: &Machine,
    leader: &Peer,
    ticket: SnapshotTicket,
) -> io::Result<Arc<dyn Snapshot>> {
    let mut client = Client::connect(dialer, leader, [ticket.index, ticket.bytes])?;
    let root = client.exchange(&[], MAX_ROOT_BYTES)?;
    let state = &dialer.network.state;
    let mut progress = Progress::new(
        state,
        dialer.bytes_per_second,
        &leader.address,
        ticket.bytes,
    );
    let snapshot = machine.catch_up(&root, &mut |request| {
        check_leader(raft, leader)?;
        let blocks = client.blocks(request)?;
        thread::sleep(progress.add(blocks.len() as u64));
        Ok(blocks)
    })?;
    let (address, kibibytes) = (&leader.address, progress.received() >> 10);
    tracing::info!("the snapshot from {address} is complete; {kibibytes} KiB were fetched");
    Ok(snapshot)
}

/// Asks a member for pages of its committed state.
pub(super) fn ask(dialer: &Dialer, peer: &Peer, request: &BlockRequest) -> io::Result<Vec<u8>> {
    Client::connect(dialer, peer, [0, 0])?.blocks(request)
}

struct Client<'a> {
    dialer: &'a Dialer,
    stream: Box<dyn Stream>,
}

impl<'a> Client<'a> {
    fn connect(dialer: &'a Dialer, peer: &Peer, request: [u64; 2]) -> io::Result<Self> {
        let connected =
            async { timeout(STEP_TIMEOUT, connect(dialer, peer, SCHEMA, &request)).await? };
        let stream = dialer.network.runtime.block_on(connected)?;
        Ok(Self { dialer, stream })
    }

    fn blocks(&mut self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        self.exchange(&encode_request(request), request.indexes.len() * PAGE_BYTES)
    }

    fn exchange(&mut self, request: &[u8], max_bytes: usize) -> io::Result<Vec<u8>> {
        let mut piece = Vec::new();
        let exchange = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await?;
            read_piece(&mut *self.stream, max_bytes, &mut piece).await
        };
        self.dialer
            .network
            .runtime
            .block_on(async { timeout(STEP_TIMEOUT, exchange).await? })?;
        if piece.is_empty() {
            return Err(io::Error::other("the other node cannot send it"));
        }
        Ok(piece)
    }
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
