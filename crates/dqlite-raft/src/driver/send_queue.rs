//! The encoded messages that wait for a stream.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};

use dqlite_log::message::Message;

use super::Driver;
use crate::libdqlite::LentMessage;

/// Linux takes no more parts in one call.
const MAX_PARTS: usize = 1024;
/// The number of messages without data that outlast a broken stream, because nothing repeats a vote
/// soon.
const KEPT_MESSAGES: usize = 3;

/// An encoded message. Its *parts* are the header, and then each entry or the snapshot.
pub(crate) struct Outgoing {
    pub(super) recipient: u64,
    header: Vec<u8>,
    pub(super) data: Data,
    pub(super) data_bytes: u64,
}

/// What follows the header of a message.
pub(super) enum Data {
    None,
    /// The stream reads the entries from raft's memory. Raft's own heartbeats have no entries.
    Entries(LentMessage),
    /// Entries that the driver has made, and the index of the entry before them.
    Substitutes(Vec<u8>, u64),
    /// A ticket, or a whole snapshot.
    Snapshot(Vec<u8>),
}

/// The messages for one node, oldest first.
#[derive(Default)]
pub(crate) struct SendQueue {
    messages: VecDeque<Outgoing>,
    /// The part of the first message that is written next, and the offset in it.
    part: usize,
    offset: usize,
}

impl Outgoing {
    pub(super) fn new(recipient: u64, header: Vec<u8>, data: Data) -> Self {
        let data_bytes = match &data {
            Data::None => 0,
            Data::Entries(lent) => lent.entries().iter().map(|it| it.data.len() as u64).sum(),
            Data::Substitutes(bytes, _) | Data::Snapshot(bytes) => bytes.len() as u64,
        };
        Self {
            recipient,
            header,
            data,
            data_bytes,
        }
    }

    /// `None` after the last part.
    fn part(&self, number: usize) -> Option<&[u8]> {
        match (number, &self.data) {
            (0, _) => Some(&self.header),
            (_, Data::Entries(lent)) => lent.entries().get(number - 1).map(|entry| entry.data),
            (1, Data::Substitutes(bytes, _) | Data::Snapshot(bytes)) => Some(bytes),
            _ => None,
        }
    }
}

impl Data {
    /// The entry that the data follows. A repetition of a large message is known by it, so a
    /// snapshot has an index that no entry has.
    pub(super) const fn previous_index(&self) -> u64 {
        match self {
            Self::Entries(lent) => match lent.message() {
                Message::AppendEntries(message) => message.previous.index,
                _ => 0,
            },
            Self::Substitutes(_, previous_index) => *previous_index,
            Self::Snapshot(_) => u64::MAX,
            Self::None => 0,
        }
    }
}

impl SendQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn push(&mut self, message: Outgoing) {
        self.messages.push_back(message);
    }

    /// Writes until the queue is empty, or the stream takes less than it was given. Waiting
    /// messages share one call.
    ///
    /// A stream that encrypts may be slower than its reader, and never fill its socket. Writing on
    /// would then keep back the heartbeats of the other members until a large message has ended.
    pub(crate) fn write(&mut self, driver: &Driver, stream: &mut impl Write) -> io::Result<()> {
        while !self.is_empty() {
            let parts = self.unwritten_parts();
            let offered: usize = parts.iter().map(|part| part.len()).sum();
            let written = stream.write_vectored(&parts)?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }

            self.advance(driver, written);
            if written < offered {
                break;
            }
        }
        Ok(())
    }

    /// Rule 15. Returns true if a former leader still has entries here. The caller must then end
    /// the stream, which may be in the middle of a message, and [restart](Self::restart) the queue.
    pub(crate) fn has_outdated_data(&self, driver: &Driver) -> bool {
        !driver.is_elected() && self.messages.iter().any(|it| it.data_bytes > 0)
    }

    /// Prepares for a new stream. Only the newest messages without data stay, and each is written
    /// from its beginning. Raft sends the lost entries again.
    pub(crate) fn restart(&mut self, driver: &Driver) {
        let old = std::mem::take(self);
        for message in old.messages.into_iter().rev() {
            if message.data_bytes == 0 && self.messages.len() < KEPT_MESSAGES {
                self.messages.push_front(message);
            } else {
                driver.release_message(message);
            }
        }
    }

    pub(crate) fn clear(&mut self, driver: &Driver) {
        for message in std::mem::take(self).messages {
            driver.release_message(message);
        }
    }

    /// As much of the queue as one call can write. The queue is not empty.
    fn unwritten_parts(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::new();
        let mut number = self.part;
        'messages: for message in &self.messages {
            while let Some(part) = message.part(number) {
                if slices.len() == MAX_PARTS {
                    break 'messages;
                }
                slices.push(IoSlice::new(part));
                number += 1;
            }
            number = 0;
        }

        slices[0].advance(self.offset);
        slices
    }

    /// Passes this many written bytes, and releases each message that they complete.
    fn advance(&mut self, driver: &Driver, bytes: usize) {
        self.offset += bytes;
        while let Some(first) = self.messages.front() {
            match first.part(self.part) {
                Some(part) if self.offset < part.len() => return,
                Some(part) => {
                    self.offset -= part.len();
                    self.part += 1;
                }
                None => {
                    self.part = 0;
                    let sent = self.messages.pop_front().expect("the queue has a front");
                    driver.release_message(sent);
                }
            }
        }
        assert_eq!(
            self.offset, 0,
            "the stream has taken more than it was given"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::rules::scripted_node::{B, ScriptedNode, VOTERS};
    use crate::status::Peer;

    /// Takes 3 bytes with each call, and is never full.
    struct Slow(Vec<u8>);

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write(&bytes[..bytes.len().min(3)])
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn short_write_gives_the_other_streams_their_turn() {
        let leader = ScriptedNode::leader(&VOTERS);
        let driver = &leader.driver;
        let recipient = Peer {
            id: B,
            address: B.to_string(),
        };
        driver.enqueue(recipient, b"12345".to_vec(), Data::None);
        let (mut queue, mut stream) = (SendQueue::default(), Slow(Vec::new()));
        for (_, message) in driver.take_messages() {
            queue.push(message);
        }

        queue.write(driver, &mut stream).unwrap();
        assert_eq!(stream.0, b"123");
        queue.write(driver, &mut stream).unwrap();
        assert_eq!(stream.0, b"12345");
        assert!(queue.is_empty());
    }
}
