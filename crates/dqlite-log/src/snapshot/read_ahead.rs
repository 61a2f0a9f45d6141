//! Reads on a second thread, so that decompression overlaps with the work on its result.

use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::{mem, thread};

/// The number of buffers of this size that go round between the threads. They stay in the
/// processor's cache.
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
        let (filled_sender, filled_receiver) = channel();
        let (used_sender, used_receiver) = channel();

        let thread = thread::Builder::new().name("dqlite-read".to_owned());
        thread.spawn_scoped(scope, move || {
            produce(source, used_receiver, &filled_sender);
        })?;

        // The consumer is dropped before the scope joins the thread. That closes both channels, and
        // so ends the thread even if `consume` has stopped early.
        let mut consumer = Consumer {
            filled: filled_receiver,
            used: used_sender,
            current: Cursor::default(),
            has_ended: false,
        };
        Ok(consume(&mut consumer))
    })
}

/// Fills new buffers, and then those that the consumer returns. Ends with the source, or with the
/// consumer.
fn produce(mut source: impl Read, used: Receiver<Vec<u8>>, filled: &Sender<Filled>) {
    let new_buffers = vec![Vec::new(); BUFFERS];

    for buffer in new_buffers.into_iter().chain(used) {
        let result = fill(&mut source, buffer);
        let is_last = match &result {
            Ok(buffer) => buffer.is_empty(),
            Err(_) => true,
        };

        let consumer_has_stopped = filled.send(result).is_err();
        if consumer_has_stopped || is_last {
            return;
        }
    }
}

/// Reads once, and returns the buffer with only the bytes that were read.
fn fill(source: &mut impl Read, mut buffer: Vec<u8>) -> Filled {
    buffer.resize(BUFFER_BYTES, 0);

    loop {
        match source.read(&mut buffer) {
            Ok(read) => {
                buffer.truncate(read);
                return Ok(buffer);
            }
            Err(reason) if reason.kind() == ErrorKind::Interrupted => {}
            Err(reason) => return Err(reason),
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
        let is_exhausted = self.current.position() == self.current.get_ref().len() as u64;

        if is_exhausted && !self.has_ended {
            // The channel is closed if an earlier read has returned the error of the source.
            let filled = self.filled.recv().map_err(io::Error::other)?;
            let next = filled?;
            self.has_ended = next.is_empty();

            // The other thread may have reached the end, and takes no buffer then.
            let exhausted = mem::replace(&mut self.current, Cursor::new(next));
            let _ = self.used.send(exhausted.into_inner());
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
