//! The encoded messages that wait for a stream.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};

use super::Driver;

/// Linux takes no more parts in one call.
const MAX_PARTS: usize = 1024;
/// So many messages without data outlast a broken stream, because nothing repeats a vote soon.
const KEPT_MESSAGES: usize = 3;

/// Tells raft that it has its message back.
pub(super) type Sent = Box<dyn FnOnce(&Driver) + Send>;

/// An encoded message.
pub(crate) struct Outgoing {
    pub(super) recipient: u64,
    /// The header and the data. Borrowed parts belong to raft, and are valid until `done` runs.
    pub(super) parts: Vec<Cow<'static, [u8]>>,
    pub(super) data_bytes: u64,
    pub(super) done: Option<Sent>,
}

/// The messages for one node, oldest first.
#[derive(Default)]
pub(crate) struct SendQueue {
    messages: VecDeque<Outgoing>,
    /// The part of the first message that is written next, and the offset in it.
    part: usize,
    offset: usize,
}

impl SendQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn push(&mut self, message: Outgoing) {
        self.messages.push_back(message);
    }

    /// Writes until the queue is empty or the stream fails. Waiting messages share one call.
    pub(crate) fn write(&mut self, driver: &Driver, stream: &mut impl Write) -> io::Result<()> {
        while !self.is_empty() {
            let parts = self
                .messages
                .iter()
                .flat_map(|it| &it.parts)
                .skip(self.part);
            let mut slices: Vec<_> = parts.take(MAX_PARTS).map(|it| IoSlice::new(it)).collect();
            slices[0].advance(self.offset);
            match stream.write_vectored(&slices)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                written => self.advance(driver, written),
            }
        }
        Ok(())
    }

    /// Returns true if a former leader still has entries here. Raft must get them back, because it
    /// corrupts its log if an entry is removed and appended again while a message holds it.
    pub(crate) fn has_outdated_data(&self, driver: &Driver) -> bool {
        !driver.is_elected() && self.messages.iter().any(|it| it.data_bytes > 0)
    }

    /// Prepares for a new stream. Raft sends the lost entries again.
    pub(crate) fn restart(&mut self, driver: &Driver) {
        for message in std::mem::take(self).messages.into_iter().rev() {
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

    fn advance(&mut self, driver: &Driver, bytes: usize) {
        self.offset += bytes;
        while let Some(first) = self.messages.front()
            && let Some(rest) = self.offset.checked_sub(first.parts[self.part].len())
        {
            (self.part, self.offset) = ((self.part + 1) % first.parts.len(), rest);
            if let Some(sent) = self.messages.pop_front_if(|_| self.part == 0) {
                driver.release_message(sent);
            }
        }
    }
}
