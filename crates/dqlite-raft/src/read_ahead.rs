//! Reads on a second thread, so that decompression overlaps with the work on its result.

use std::io::{self, Cursor, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

/// Both threads stay within the processor's cache.
const PIECE_BYTES: usize = 256 << 10;
const MAX_PIECES: usize = 4;

/// An empty piece is the end.
type Piece = io::Result<Vec<u8>>;

/// Lets `consume` read all of `source`, with its errors in their places.
pub(crate) fn with<T>(
    source: impl Read + Send,
    consume: impl FnOnce(&mut dyn Read) -> io::Result<T>,
) -> io::Result<T> {
    thread::scope(|scope| {
        let (sender, receiver) = sync_channel(MAX_PIECES);
        let thread = thread::Builder::new().name("dqlite-read".to_owned());
        thread.spawn_scoped(scope, move || produce(source, &sender))?;
        consume(&mut Pieces {
            receiver,
            piece: Cursor::default(),
            has_ended: false,
        })
    })
}

fn produce(mut source: impl Read, sender: &SyncSender<Piece>) {
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        let read = source
            .by_ref()
            .take(PIECE_BYTES as u64)
            .read_to_end(&mut piece);
        let is_last = !matches!(read, Ok(1..));
        if sender.send(read.map(|_| piece)).is_err() || is_last {
            return;
        }
    }
}

struct Pieces {
    receiver: Receiver<Piece>,
    piece: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 && !self.has_ended {
            self.piece = Cursor::new(self.receiver.recv().map_err(io::Error::other)??);
            self.has_ended = self.piece.get_ref().is_empty();
        }
        self.piece.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Broken;

    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("wrong checksum"))
        }
    }

    fn all(input: &mut dyn Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        assert_eq!(input.read(&mut [0])?, 0);
        Ok(bytes)
    }

    #[test]
    fn all_bytes_arrive_and_so_does_an_error_at_the_end() {
        for len in [0, 1, 256 << 10, 3_000_001] {
            let bytes: Vec<_> = (0..len).map(|_| fastrand::u8(..)).collect();
            assert!(with(bytes.as_slice(), all).unwrap() == bytes);
            let error = with(bytes.as_slice().chain(Broken), all).unwrap_err();
            assert_eq!(error.to_string(), "wrong checksum");
        }
    }

    #[test]
    fn a_consumer_may_stop_early() {
        assert_eq!(
            with(io::repeat(7), |input| input.read(&mut [0])).unwrap(),
            1
        );
    }
}
