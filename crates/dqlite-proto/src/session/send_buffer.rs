//! Bytes that wait to be sent, and their position in the stream.

/// The output of a session. Positions count from the first byte of the connection.
#[derive(Debug, Default)]
pub(crate) struct SendBuffer {
    bytes: Vec<u8>,
    head: usize,
    /// Position of the first byte of `bytes`.
    base: u64,
}

/// Sent bytes are removed when they are more than this and more than the remaining ones. The same
/// holds for unused capacity.
const KEEP_MAX: usize = 64 << 10;

impl SendBuffer {
    /// The buffer to append to.
    pub(crate) const fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// The bytes that are not sent yet.
    pub(crate) fn unsent(&self) -> &[u8] {
        self.bytes.get(self.head..).unwrap_or_default()
    }

    /// The unsent bytes before the position `end`.
    pub(crate) fn unsent_until(&self, end: u64) -> &[u8] {
        let count = usize::try_from(end.saturating_sub(self.position())).unwrap_or(usize::MAX);
        let unsent = self.unsent();
        unsent.get(..count).unwrap_or(unsent)
    }

    /// The position of the first unsent byte.
    pub(crate) const fn position(&self) -> u64 {
        self.base.saturating_add(self.head as u64)
    }

    /// The position after the last byte.
    pub(crate) const fn end(&self) -> u64 {
        self.base.saturating_add(self.bytes.len() as u64)
    }

    /// Records that the first `count` unsent bytes were sent.
    pub(crate) fn sent(&mut self, count: usize) {
        self.head = self.head.saturating_add(count).min(self.bytes.len());
        let left = self.bytes.len().saturating_sub(self.head);
        if left == 0 || (self.head > KEEP_MAX && self.head > left) {
            self.base = self.position();
            self.bytes.drain(..self.head);
            self.bytes.shrink_to(KEEP_MAX.max(left));
            self.head = 0;
        }
    }

    /// Drops all unsent bytes. Nothing is sent after this.
    pub(crate) fn close(&mut self) {
        self.bytes.truncate(self.head);
    }

    /// Removes `size` bytes that end at position `end`, if none of them has been sent.
    pub(crate) fn take_back(&mut self, end: u64, size: usize) -> bool {
        let end = usize::try_from(end.saturating_sub(self.base)).unwrap_or(usize::MAX);
        let start = end.saturating_sub(size);
        if start < self.head || end > self.bytes.len() || end.saturating_sub(start) != size {
            return false;
        }
        self.bytes.drain(start..end);
        true
    }
}
