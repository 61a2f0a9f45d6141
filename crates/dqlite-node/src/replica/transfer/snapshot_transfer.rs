//! Carries the whole snapshot of a ticket from the leader to a member, in format 1, beside raft.
//!
//! ```text
//! member:  HEARTBEAT of schema 2 with its introduction; u64 index, u64 size, u64 offset
//! leader:  pieces from the offset on: u32 length, u32 CRC-32, data. Length 0: a refusal
//! ```
//!
//! The member turns the pieces into pages as they come. After a broken connection it continues at
//! its offset.
//!
//! Format 1 cannot say that a page is lost. So a leader with damage that it cannot repair ends the
//! pieces with [`DAMAGE_MARK`], and the member turns to [`page_transfer`](super::page_transfer).

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::RequestKind;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_raft::{Peer, Raft, Snapshot, SnapshotTicket, State, StateMachine};
use dqlite_store::CheckPosition;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::download_progress::Progress;
use crate::channel::{Socket, Wait};
use crate::peer::client::{PeerClient, Stream};
use crate::replica::Replica;
use crate::replica::dialer::Dialer;
use crate::replica::store_snapshot::offered_states;

pub(crate) const SCHEMA: u8 = 2;
const PIECE_BYTES: usize = 256 << 10;
/// The time for a connection, a request and each piece.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A member gives up after this time without a new piece.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Takes the place of the length of a piece. No piece is that long.
const DAMAGE_MARK: u32 = u32::MAX;

/// How a transfer has ended, unless it is worth repeating.
pub(in crate::replica) enum Fetched {
    Whole(Arc<dyn Snapshot>),
    /// The leader cannot read a page, and its peers have not repaired that page.
    LeaderIsDamaged,
}

/// Answers the request of a member that has introduced itself.
pub(crate) fn send(replica: &Replica, member: u64, socket: &mut Socket) -> io::Result<()> {
    let mut request = [[0; 8]; 3];
    socket.read_exact(request.as_flattened_mut(), Wait::within(Some(STEP_TIMEOUT)))?;
    let [index, bytes, offset] = request.map(u64::from_le_bytes);
    let ticket = SnapshotTicket {
        index,
        bytes,
        is_paged: false,
    };
    let Some(offer) = replica.raft.offered(member, ticket) else {
        return write_piece(socket, &[]);
    };

    let pieces = Pieces {
        socket,
        is_offered: &|| replica.raft.offered(member, ticket).is_some(),
        offset,
        has_failed: false,
    };
    let states = offered_states(&*offer);
    let mut buffered = BufWriter::with_capacity(PIECE_BYTES, pieces);
    let sent = states.write_from(offset, &mut buffered);
    buffered.flush()?;
    let (pieces, _) = buffered.into_parts();
    if sent.is_ok() || pieces.has_failed {
        return sent;
    }

    let damage = &replica.resources.damage;
    if let Some((name, checked_pages)) = states.page_at(pieces.offset) {
        damage.request_check(CheckPosition {
            database: name.to_owned(),
            checked_pages,
        });
    }

    // The member would keep its page file for good, so damage that may end soon is no reason for
    // the mark. After a refusal, the member gets a new offer, which has the repairs since this one.
    // Any other error may pass, so the member keeps what it has, and continues at its offset.
    if offer.is_paged() && damage.has_any_lasting_loss() {
        socket.write_all([DAMAGE_MARK, 0].map(u32::to_le_bytes).as_flattened())?;
    } else if matches!(&sent, Err(reason) if reason.kind() == io::ErrorKind::InvalidData) {
        write_piece(socket, &[])?;
    }
    sent
}

/// Fetches and checks a snapshot. Gives up when another node leads, or raft stops.
pub(in crate::replica) fn fetch(
    dialer: &Dialer,
    raft: &Raft,
    machine: &dyn StateMachine,
    leader: &Peer,
    ticket: SnapshotTicket,
) -> io::Result<Fetched> {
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
        has_damage_mark: false,
    };

    let read = machine.read_snapshot(&mut download);
    if download.has_damage_mark {
        return Ok(Fetched::LeaderIsDamaged);
    }

    let snapshot = read?;
    tracing::info!("the snapshot from {} is complete", leader.address);
    Ok(Fetched::Whole(snapshot))
}

pub(super) fn write_piece(socket: &mut Socket, piece: &[u8]) -> io::Result<()> {
    let length = u32::try_from(piece.len()).map_err(io::Error::other)?;
    let head = [length, crc32fast::hash(piece)].map(u32::to_le_bytes);
    socket.write_all(head.as_flattened())?;
    socket.write_all(piece)
}

pub(super) async fn read_piece(
    stream: &mut dyn Stream,
    max_bytes: usize,
    piece: &mut Vec<u8>,
) -> io::Result<()> {
    let length = stream.read_u32_le().await?;
    read_piece_of(length, stream, max_bytes, piece).await
}

/// Reads what follows the length of a piece.
async fn read_piece_of(
    length: u32,
    stream: &mut dyn Stream,
    max_bytes: usize,
    piece: &mut Vec<u8>,
) -> io::Result<()> {
    let checksum = stream.read_u32_le().await?;
    if length as usize > max_bytes {
        return Err(io::Error::other(format!(
            "a piece of {length} bytes is too long"
        )));
    }
    piece.resize(length as usize, 0);
    stream.read_exact(piece).await?;
    if crc32fast::hash(piece) != checksum {
        return Err(io::Error::other("a piece has a wrong checksum"));
    }
    Ok(())
}

/// Opens a stream of this schema, and sends its first words.
pub(in crate::replica) async fn connect(
    dialer: &Dialer,
    peer: &Peer,
    schema: u8,
    words: &[u64],
) -> io::Result<Box<dyn Stream>> {
    let client = PeerClient::connect(&dialer.network.security, &peer.address, STEP_TIMEOUT).await;
    let mut stream = client.map_err(io::Error::other)?.into_stream();
    let introduction = dialer.affiliation.introduction(&dialer.own, peer.id);
    let mut messages = HANDSHAKE.to_le_bytes().to_vec();
    messages.extend(introduction.encode(RequestKind::HEARTBEAT, schema));
    messages.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    stream.write_all(&messages).await?;
    stream.flush().await?;
    Ok(stream)
}

/// Fails when a snapshot of this leader is of no more use.
pub(super) fn check_leader(raft: &Raft, leader: &Peer) -> io::Result<()> {
    if raft.status().state == State::Unavailable {
        return Err(io::Error::other("raft has stopped"));
    }
    if raft
        .topology()
        .leader
        .is_some_and(|now| now.id != leader.id)
    {
        return Err(io::Error::other("another node leads now"));
    }
    Ok(())
}

/// Sends each write as one piece, while the offer lasts.
struct Pieces<'a> {
    socket: &'a mut Socket,
    is_offered: &'a dyn Fn() -> bool,
    /// The offset of the next piece in the snapshot.
    offset: u64,
    /// Tells its own errors from those of the pages.
    has_failed: bool,
}

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An empty piece would be a refusal.
        if bytes.is_empty() {
            return Ok(0);
        }

        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let written = if self.has_failed || !(self.is_offered)() {
            Err(io::Error::other("the transfer has ended"))
        } else {
            write_piece(self.socket, piece)
        };
        self.has_failed = written.is_err();
        written?;

        self.offset += piece.len() as u64;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Download<'a> {
    dialer: &'a Dialer,
    raft: &'a Raft,
    leader: &'a Peer,
    ticket: SnapshotTicket,
    progress: Progress<'a>,
    stream: Option<Box<dyn Stream>>,
    piece: io::Cursor<Vec<u8>>,
    /// The store replaces the errors of its input by its own, so the mark is recorded here.
    has_damage_mark: bool,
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
            check_leader(self.raft, self.leader)?;
            let received = runtime.block_on(async { timeout(STEP_TIMEOUT, self.receive()).await? });
            let reason = match received {
                Ok(0) => {
                    return Err(io::Error::other(
                        "the offer has ended, or has a damaged page",
                    ));
                }
                Ok(bytes) => {
                    self.piece.set_position(0);
                    thread::sleep(self.progress.add(bytes as u64));
                    return Ok(());
                }
                Err(reason) if self.has_damage_mark => return Err(reason),
                Err(reason) if begun.elapsed() >= PROGRESS_TIMEOUT => return Err(reason),
                Err(reason) => reason,
            };
            tracing::debug!("fetch a snapshot from {}: {reason}", self.leader.address);
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Receives one piece, and returns its length. The connection is closed after an error.
    async fn receive(&mut self) -> io::Result<usize> {
        let SnapshotTicket { index, bytes, .. } = self.ticket;
        let received = self.progress.received();
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => connect(self.dialer, self.leader, SCHEMA, &[index, bytes, received]).await?,
        };

        let length = stream.read_u32_le().await?;
        if length == DAMAGE_MARK {
            self.has_damage_mark = true;
            return Err(io::Error::other("the leader has a damaged page"));
        }

        let left = usize::try_from(bytes - received).unwrap_or(usize::MAX);
        let piece = self.piece.get_mut();
        read_piece_of(length, &mut *stream, left.min(PIECE_BYTES), piece).await?;
        self.stream = Some(stream);
        Ok(piece.len())
    }
}
