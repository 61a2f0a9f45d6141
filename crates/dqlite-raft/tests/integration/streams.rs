//! Streams with buffers that a poll cannot see, as those with TLS have.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dqlite_raft::{Role, Stream};

use crate::cluster::{Cluster, until};
use crate::machine::KEEP_ALL;

const PIECE_BYTES: usize = 64;

/// Takes all bytes at once, and passes one piece on with each call.
struct Buffered {
    inner: Box<dyn Stream>,
    unread: VecDeque<u8>,
    unsent: VecDeque<u8>,
    is_too_old: bool,
}

impl Buffered {
    fn around(inner: Box<dyn Stream>, is_too_old: bool) -> Box<dyn Stream> {
        Box::new(Self {
            inner,
            unread: VecDeque::new(),
            unsent: VecDeque::new(),
            is_too_old,
        })
    }
}

impl Read for Buffered {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Err(reason) = io::copy(&mut self.inner, &mut self.unread)
            && self.unread.is_empty()
        {
            return Err(reason);
        }
        (&mut self.unread).take(PIECE_BYTES as u64).read(into)
    }
}

impl Write for Buffered {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece: Vec<u8> = self.unsent.iter().copied().take(PIECE_BYTES).collect();
        if !piece.is_empty() {
            let written = self.inner.write(&piece)?;
            self.unsent.drain(..written);
        }
        if self.has_unsent() {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(())
    }
}

impl AsFd for Buffered {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

impl Stream for Buffered {
    fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    fn is_too_old(&self) -> bool {
        self.is_too_old
    }
}

#[test]
fn buffered_bytes_do_not_wait_for_the_next_message() {
    // With one piece for each heartbeat, the entry would take minutes.
    let mut cluster = Cluster::with_heartbeat(2, KEEP_ALL, Duration::from_secs(1));
    cluster.network.wrap(|it| Buffered::around(it, false));
    cluster.start(3);
    cluster.add(3, Role::StandBy);

    cluster.node(1).propose(&(0..2400).collect::<Vec<_>>());
    cluster.node(3).await_numbers(0..2400);
}

#[test]
fn old_stream_is_replaced_between_messages() {
    let mut cluster = Cluster::new(2, KEEP_ALL);
    let ends = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&ends);
    cluster.network.wrap(move |stream| {
        counted.fetch_add(1, Ordering::Relaxed);
        Buffered::around(stream, true)
    });
    cluster.start(3);
    cluster.add(3, Role::StandBy);

    cluster.node(1).propose(&(0..1000).collect::<Vec<_>>());
    cluster.node(3).await_numbers(0..1000);
    until("new streams", || ends.load(Ordering::Relaxed) > 20);
}
