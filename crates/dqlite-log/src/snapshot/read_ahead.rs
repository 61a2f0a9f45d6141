//! Reads on a second thread, so that decompression overlaps with the work on its result.

use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::{mem, thread};

/// So many buffers of this size go round between the threads, and stay in the processor's cache.
const BUFFERS: usize = 4;
const BUFFER_BYTES: usize = 256 << 10;

/// An empty buffer is the end.
type Filled = io::Result<Vec<u8>>;

/// Lets `consume` read all of `source`, with its errors in their places. Fails only if no thread
/// can be started.
pub(super) fn with<T>(
    source: impl Read + Send,
    consume: impl FnOnce(&mut dyn Read) -> T,
) -> io::Result<T> {
    thread::scope(|scope| {
        let ((send_filled, filled), (send_used, used)) = (channel(), channel());
        let thread = thread::Builder::new().name("dqlite-read".to_owned());
        thread.spawn_scoped(scope, move || produce(source, used, &send_filled))?;
        Ok(consume(&mut Consumer {
            filled,
            used: send_used,
            current: Cursor::default(),
            has_ended: false,
        }))
    })
}

/// Ends with the source, or with the consumer.
fn produce(mut source: impl Read, used: Receiver<Vec<u8>>, filled: &Sender<Filled>) {
    for mut buffer in vec![Vec::new(); BUFFERS].into_iter().chain(used) {
        buffer.resize(BUFFER_BYTES, 0);
        let read = loop {
            match source.read(&mut buffer) {
                Err(reason) if reason.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        let is_last = !matches!(read, Ok(1..));
        let read = read.map(|bytes| {
            buffer.truncate(bytes);
            buffer
        });
        if filled.send(read).is_err() || is_last {
            return;
        }
    }
}

struct Consumer {
    filled: Receiver<Filled>,
    used: Sender<Vec<u8>>,
    current: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Read for Consumer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 && !self.has_ended {
            let next = self.filled.recv().map_err(io::Error::other)??;
            self.has_ended = next.is_empty();
            // The other thread may have reached the end.
            let _ = self
                .used
                .send(mem::replace(&mut self.current, Cursor::new(next)).into_inner());
        }
        self.current.read(buffer)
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
            assert!(with(bytes.as_slice(), all).unwrap().unwrap() == bytes);
            let error = with(bytes.as_slice().chain(Broken), all)
                .unwrap()
                .unwrap_err();
            assert_eq!(error.to_string(), "wrong checksum");
        }
    }

    #[test]
    fn a_consumer_may_stop_early() {
        assert_eq!(
            with(io::repeat(7), |input| input.read(&mut [0]))
                .unwrap()
                .unwrap(),
            1
        );
    }
}
