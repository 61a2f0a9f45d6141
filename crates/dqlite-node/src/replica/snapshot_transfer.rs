//! Carries the snapshot of a ticket from the leader to a member, beside raft.
//!
//! ```text
//! member:  HEARTBEAT of schema 2 with its introduction; u64 index, u64 size, u64 offset
//! leader:  pieces from the offset on: u32 length, u32 CRC-32, data. Length 0: no such ticket
//! ```
//!
//! The member turns the pieces into pages as they come. After a broken connection it continues at
//! its offset.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::RequestKind;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_raft::{Peer, Raft, Snapshot, State, StateMachine, Ticket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::dialer::Dialer;
use super::download_progress::Progress;
use crate::channel::{Socket, Wait};
use crate::peer::client::{PeerClient, Stream};

pub(crate) const SCHEMA: u8 = 2;
const PIECE_BYTES: usize = 256 << 10;
/// The time for a connection, a request and each piece.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A member gives up after this time without a new piece.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Answers the request of a member that has introduced itself.
pub(crate) fn send(raft: &Raft, member: u64, socket: &mut Socket) -> io::Result<()> {
    let mut request = [[0; 8]; 3];
    socket.read_exact(request.as_flattened_mut(), Wait::within(Some(STEP_TIMEOUT)))?;
    let [index, bytes, mut skipped] = request.map(u64::from_le_bytes);
    let Some(snapshot) = raft.offered(member, Ticket { index, bytes }) else {
        return socket.write_all(&[0; 8]);
    };
    let mut pieces = BufWriter::with_capacity(PIECE_BYTES, Pieces(socket));
    for part in snapshot.parts() {
        let skip = part
            .len()
            .min(usize::try_from(skipped).unwrap_or(usize::MAX));
        skipped -= skip as u64;
        pieces.write_all(&part[skip..])?;
    }
    pieces.flush()
}

/// Fetches and checks a snapshot. Gives up when another node leads, or raft stops.
pub(super) fn fetch(
    dialer: &Dialer,
    raft: &Raft,
    machine: &dyn StateMachine,
    leader: &Peer,
    ticket: Ticket,
) -> io::Result<Arc<dyn Snapshot>> {
    let state = &dialer.network.state;
    let progress = Progress::new(
        state,
        dialer.bytes_per_second,
        &leader.address,
        ticket.bytes,
    );
    let mut download = Download {
        dialer,
        raft,
        leader,
        ticket,
        progress,
        stream: None,
        piece: io::Cursor::default(),
    };
    let snapshot = machine.read_snapshot(&mut download)?;
    tracing::info!("the snapshot from {} is complete", leader.address);
    Ok(snapshot)
}

/// Sends each write as one piece.
struct Pieces<'a>(&'a mut Socket);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let length = u32::try_from(piece.len()).map_err(io::Error::other)?;
        self.0.write_all(
            [length, crc32fast::hash(piece)]
                .map(u32::to_le_bytes)
                .as_flattened(),
        )?;
        self.0.write_all(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Download<'a> {
    dialer: &'a Dialer,
    raft: &'a Raft,
    leader: &'a Peer,
    ticket: Ticket,
    progress: Progress<'a>,
    stream: Option<Box<dyn Stream>>,
    piece: io::Cursor<Vec<u8>>,
}

impl Read for Download<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.piece.position() == self.piece.get_ref().len() as u64;
        if is_used_up && self.progress.received() < self.ticket.bytes {
            self.next_piece()?;
        }
        Read::read(&mut self.piece, into)
    }
}

impl Download<'_> {
    fn next_piece(&mut self) -> io::Result<()> {
        let (runtime, begun) = (&self.dialer.network.runtime, Instant::now());
        loop {
            if self.raft.status().state == State::Unavailable {
                return Err(io::Error::other("raft has stopped"));
            }
            let leader = self.raft.view().leader;
            if leader.is_some_and(|leader| leader.id != self.leader.id) {
                return Err(io::Error::other("another node leads now"));
            }
            let received = runtime.block_on(async { timeout(STEP_TIMEOUT, self.receive()).await? });
            let reason = match received {
                Ok(0) => return Err(io::Error::other("the leader does not offer it any more")),
                Ok(bytes) => {
                    self.piece.set_position(0);
                    thread::sleep(self.progress.add(bytes as u64));
                    return Ok(());
                }
                Err(reason) if begun.elapsed() >= PROGRESS_TIMEOUT => return Err(reason),
                Err(reason) => reason,
            };
            tracing::debug!("fetch a snapshot from {}: {reason}", self.leader.address);
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Receives one piece, and returns its length. The connection is closed after an error.
    async fn receive(&mut self) -> io::Result<usize> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let (length, checksum) = (stream.read_u32_le().await?, stream.read_u32_le().await?);
        let left = self.ticket.bytes - self.progress.received();
        if u64::from(length) > left.min(PIECE_BYTES as u64) {
            return Err(io::Error::other(format!(
                "a piece of {length} bytes is too long"
            )));
        }
        let piece = self.piece.get_mut();
        piece.resize(length as usize, 0);
        stream.read_exact(piece).await?;
        if crc32fast::hash(piece) != checksum {
            return Err(io::Error::other("a piece has a wrong checksum"));
        }
        self.stream = Some(stream);
        Ok(piece.len())
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let (security, own) = (&self.dialer.network.security, &self.dialer.own);
        let peer = PeerClient::connect(security, &self.leader.address, STEP_TIMEOUT).await;
        let mut stream = peer.map_err(io::Error::other)?.into_stream();
        let introduction = self.dialer.affiliation.introduction(own, self.leader.id);
        let request = [
            self.ticket.index,
            self.ticket.bytes,
            self.progress.received(),
        ];
        let messages = [
            &HANDSHAKE.to_le_bytes()[..],
            &introduction.encode(RequestKind::HEARTBEAT, SCHEMA),
            request.map(u64::to_le_bytes).as_flattened(),
        ]
        .concat();
        stream.write_all(&messages).await?;
        stream.flush().await?;
        Ok(stream)
    }
}
