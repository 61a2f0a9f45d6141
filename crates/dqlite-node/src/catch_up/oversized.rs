//! Notices that the leader sends more than this node can take at once.
//!
//! *Engine*: a raft message is two words, its type and the length of its header, then the header,
//! then the data whose size the header tells:
//!
//! ```text
//! type 1  entries:  term, previous index, its term, commit index,
//!                   n, n × (u64 term, u8 type, 3 × 0, u32 size)
//! type 5  snapshot: term, last index, its term, index of the members, length of the members,
//!                   members, size of the data
//! ```

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::peer::promotion::MAX_MESSAGE_MIB;

const WORD: usize = 8;
const PREAMBLE_BYTES: usize = 2 * WORD;
/// The engine takes no longer headers.
const MAX_HEADER_BYTES: u64 = 4 << 20;
const ENTRIES: u16 = 1;
const SNAPSHOT: u16 = 5;

/// Whether too large messages arrive; shared by all raft streams.
#[derive(Debug)]
pub(crate) struct OversizedMessages {
    /// The largest snapshot that raft may send.
    snapshot_bytes_max: u64,
    found: Notify,
    /// True if no member can send files, so that raft must send what it can.
    is_ignored: AtomicBool,
}

impl OversizedMessages {
    pub(crate) fn new(snapshot_bytes_max: u64) -> Self {
        Self {
            snapshot_bytes_max,
            found: Notify::new(),
            is_ignored: AtomicBool::new(false),
        }
    }

    /// Waits for a message that is too large.
    pub(crate) async fn found(&self) {
        self.found.notified().await;
    }

    /// Call this when the leader says that it withholds such a message.
    pub(crate) fn report(&self) {
        self.found.notify_one();
    }

    /// Lets messages of any size pass to the engine. Those that it drops are still reported.
    pub(crate) fn ignore(&self) {
        self.is_ignored.store(true, Ordering::Relaxed);
    }

    /// Watches a stream, whose first bytes were read before.
    pub(crate) fn watch<S>(self: &Arc<Self>, stream: S, first: &[u8]) -> Watched<S> {
        let mut watched = Watched {
            stream,
            scanner: Scanner::default(),
            messages: Arc::clone(self),
        };
        watched.is_too_large(first);
        watched
    }
}

/// A raft stream that ends before a message that is too large.
#[derive(Debug)]
pub(crate) struct Watched<S> {
    stream: S,
    scanner: Scanner,
    messages: Arc<OversizedMessages>,
}

impl<S> Watched<S> {
    fn is_too_large(&mut self, bytes: &[u8]) -> bool {
        let messages = &self.messages;
        let is_ignored = messages.is_ignored.load(Ordering::Relaxed);
        let is_too_large = |(kind, size): (u16, u64)| {
            size > match kind {
                SNAPSHOT if !is_ignored => messages.snapshot_bytes_max,
                _ => MAX_MESSAGE_MIB << 20,
            }
        };
        let found = self.scanner.sizes(bytes).any(is_too_large);
        if found {
            messages.report();
        }
        found && !is_ignored
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if polled.is_ready() && self.is_too_large(&buffer.filled()[before..]) {
            buffer.set_filled(before);
            return Poll::Ready(Err(io::Error::other("a message that is too large")));
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Reads the headers of raft messages and skips their data.
#[derive(Debug, Default)]
struct Scanner {
    /// The beginning of a message, up to the end of its header.
    head: Vec<u8>,
    /// Number of bytes of data to skip.
    skip: u64,
    /// True after a header that the engine refuses.
    is_lost: bool,
}

impl Scanner {
    /// The type and the size of the data of each message whose header ends in these bytes.
    fn sizes<'a>(&'a mut self, mut bytes: &'a [u8]) -> impl Iterator<Item = (u16, u64)> + 'a {
        std::iter::from_fn(move || {
            while !bytes.is_empty() && !self.is_lost {
                let skipped =
                    usize::try_from(self.skip).map_or(bytes.len(), |n| n.min(bytes.len()));
                self.skip -= skipped as u64;
                bytes = &bytes[skipped..];
                let wanted = self.head_bytes() - self.head.len();
                let (taken, rest) = bytes.split_at(wanted.min(bytes.len()));
                self.head.extend_from_slice(taken);
                bytes = rest;
                if self.head.len() >= PREAMBLE_BYTES && self.head.len() == self.head_bytes() {
                    let size = data_bytes(&self.head);
                    self.is_lost = size.is_none();
                    self.head.clear();
                    let (kind, size) = size?;
                    self.skip = size;
                    return Some((kind, size));
                }
            }
            None
        })
    }

    /// The length of the message up to the end of its header, as far as it is known.
    fn head_bytes(&self) -> usize {
        let length = word(&self.head, 1).map_or(0, |length| length.min(MAX_HEADER_BYTES));
        PREAMBLE_BYTES + usize::try_from(length).unwrap_or(0)
    }
}

/// The type and the size of the data behind this header; `None` if the header is invalid.
fn data_bytes(head: &[u8]) -> Option<(u16, u64)> {
    let [low, high, ..] = word(head, 0)?.to_le_bytes();
    let kind = u16::from_le_bytes([low, high]);
    let header = &head[PREAMBLE_BYTES..];
    let size = match kind {
        ENTRIES => {
            let entries = header.get(5 * WORD..)?.chunks_exact(2 * WORD);
            entries
                .filter_map(|entry| word(entry, 1))
                .map(|sizes| sizes >> 32)
                .sum()
        }
        SNAPSHOT => {
            let members = usize::try_from(word(header, 4)?).ok()?;
            let at = members.checked_add(5 * WORD)?;
            word(header.get(at..)?, 0)?
        }
        _ => 0,
    };
    Some((kind, size))
}

fn word(bytes: &[u8], index: usize) -> Option<u64> {
    let (word, _) = bytes.get(index * WORD..)?.split_first_chunk()?;
    Some(u64::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn message(kind: u64, header: &[u64], data: usize) -> Vec<u8> {
        let words = [&[kind, header.len() as u64 * 8], header].concat();
        let mut message: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        message.resize(message.len() + data, 7);
        message
    }

    fn entries(sizes: &[u32]) -> Vec<u8> {
        let mut header = vec![3, 0, 0, 0, sizes.len() as u64];
        header.extend(
            sizes
                .iter()
                .flat_map(|size| [3, 1 | u64::from(*size) << 32]),
        );
        message(1, &header, sizes.iter().sum::<u32>() as usize)
    }

    fn snapshot(size: usize) -> Vec<u8> {
        message(5, &[3, 9, 3, 1, 16, 0, 0, size as u64], size)
    }

    #[test]
    fn sizes_do_not_depend_on_the_division_into_reads() {
        let stream = [
            entries(&[]),
            entries(&[24, 8]),
            message(3, &[0; 5], 0),
            snapshot(40),
        ];
        let stream = [stream.concat(), entries(&[8])].concat();
        for length in 1..stream.len() {
            let mut scanner = Scanner::default();
            let mut found = Vec::new();
            for read in stream.chunks(length) {
                found.extend(scanner.sizes(read));
            }
            assert_eq!(
                found,
                [(1, 0), (1, 32), (3, 0), (5, 40), (1, 8)],
                "{length}"
            );
        }
    }

    #[tokio::test]
    async fn message_that_the_engine_drops_is_reported_even_if_ignored() {
        let messages = Arc::new(OversizedMessages::new(39));
        messages.ignore();
        let header = message(5, &[3, 9, 3, 1, 16, 0, 0, 501 << 20], 0);
        let mut stream = messages.watch(&header[..], &[]);
        stream.read_to_end(&mut Vec::new()).await.unwrap();
        let found = tokio::time::timeout(std::time::Duration::ZERO, messages.found());
        found.await.unwrap();
    }

    #[tokio::test]
    async fn large_snapshot_ends_the_stream_unless_ignored() {
        let messages = Arc::new(OversizedMessages::new(39));
        let mut all = Vec::new();
        let small = snapshot(39);
        messages
            .watch(&small[..], &[])
            .read_to_end(&mut all)
            .await
            .unwrap();
        let large = snapshot(40);
        let refused = messages.watch(&large[..], &[]).read_to_end(&mut all).await;
        refused.unwrap_err();
        messages.found().await;
        messages.ignore();
        messages
            .watch(&large[..], &[])
            .read_to_end(&mut all)
            .await
            .unwrap();
    }
}
