//! The received bytes of a connection: splits them into requests, and finds interrupts. PURE.

use dqlite_proto::{Failure, Header, RequestKind};

pub(super) const HEADER_BYTES: usize = 8;
/// The size of the buffer while requests are small.
const SMALL_BYTES: usize = 4 << 10;
/// A larger request needs a share of a budget, and a larger buffer is freed when it is empty.
pub(super) const LARGE_BYTES: usize = 256 << 10;
/// A connection keeps no larger buffer while it waits for a request. No budget counts these.
pub(super) const KEPT_BYTES: usize = 16 << 10;

/// A complete request.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) schema: u8,
    pub(crate) kind: u8,
    pub(crate) body: Vec<u8>,
    /// True if the client has interrupted it already.
    pub(crate) is_cancelled: bool,
    /// Why the node has had no memory for the body, which is empty then.
    pub(crate) refusal: Option<Failure>,
}

impl Request {
    pub(crate) const fn kind(&self) -> RequestKind {
        RequestKind(self.kind)
    }

    pub(crate) fn header(&self) -> Header {
        let words = u32::try_from(self.body.len() / 8).unwrap_or(u32::MAX);
        Header {
            words,
            kind: self.kind,
            schema: self.schema,
        }
    }

    /// Frees what must not outlast the answer.
    pub(super) fn release(&mut self) {
        self.refusal = None;
        if self.body.capacity() > KEPT_BYTES {
            self.body = Vec::new();
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Input {
    buffer: Vec<u8>,
    /// The unread bytes in the buffer.
    start: usize,
    end: usize,
    /// The offset from `start` of the first request that was not looked at.
    searched: usize,
    /// The requests that begin before this offset from `start` are cancelled.
    cancelled: usize,
}

impl Input {
    pub(super) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    pub(super) fn header(&self) -> Option<Header> {
        self.unread().first_chunk().copied().map(Header::decode)
    }

    /// The bytes that the next request still lacks, or its header.
    pub(super) fn missing(&self) -> usize {
        self.header()
            .map_or(HEADER_BYTES, size)
            .saturating_sub(self.unread().len())
    }

    /// Room for more bytes. It grows with what has arrived, not with what a header announces.
    pub(super) fn room(&mut self) -> &mut [u8] {
        self.shrink(LARGE_BYTES);
        if self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            if self.end * 2 >= self.buffer.len() {
                self.buffer
                    .resize((self.buffer.len() * 2).max(SMALL_BYTES), 0);
            }
        }
        &mut self.buffer[self.end..]
    }

    /// Frees an empty buffer of more than `most_bytes`. Returns true if it has no more now.
    pub(super) fn shrink(&mut self, most_bytes: usize) -> bool {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            if self.buffer.len() > most_bytes {
                self.buffer = Vec::new();
            }
        }
        self.buffer.len() <= most_bytes
    }

    pub(super) const fn filled(&mut self, bytes: usize) {
        self.end += bytes;
    }

    pub(super) const fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        self.searched = self.searched.saturating_sub(bytes);
        self.cancelled = self.cancelled.saturating_sub(bytes);
    }

    /// Moves the next request into `request` if it is complete.
    pub(super) fn take(&mut self, request: &mut Request) -> bool {
        let Some(header) = self.header().filter(|_| self.missing() == 0) else {
            return false;
        };
        self.take_start(header, request);
        true
    }

    /// Moves what has arrived of the next request into `request`. Returns the number of missing
    /// bytes. The caller must consume exactly those before it looks for another request.
    pub(super) fn take_start(&mut self, header: Header, request: &mut Request) -> usize {
        self.find_interrupt();
        let arrived = size(header).min(self.unread().len());
        self.unread()[HEADER_BYTES..arrived].clone_into(&mut request.body);
        (request.kind, request.schema) = (header.kind, header.schema);
        request.is_cancelled = self.cancelled > 0;

        self.consume(arrived);
        size(header) - arrived
    }

    /// The header and the body of the next request, if it is complete.
    pub(super) fn peek(&self) -> Option<(Header, &[u8])> {
        let header = self.header()?;
        Some((header, self.unread().get(HEADER_BYTES..size(header))?))
    }

    /// Drops the request of [`Self::peek`].
    pub(super) fn skip(&mut self, header: Header) {
        self.consume(size(header));
    }

    /// Returns true if an INTERRUPT has arrived. It cancels the requests before it.
    pub(super) fn find_interrupt(&mut self) -> bool {
        while let Some(header) = self
            .unread()
            .get(self.searched..)
            .and_then(<[u8]>::first_chunk)
        {
            let header = Header::decode(*header);
            if RequestKind(header.kind) == RequestKind::INTERRUPT {
                self.cancelled = self.searched + 1;
            }
            self.searched = self.searched.saturating_add(size(header));
        }
        self.cancelled > 0
    }

    /// Removes the RETURN to a call from among the requests, if it is complete and nothing is
    /// cancelled. Returns its body after the number of the call.
    pub(super) fn take_return(&mut self, call: u64) -> Option<Vec<u8>> {
        let mut at = 0;
        while !self.find_interrupt() {
            let header = Header::decode(*self.unread().get(at..)?.first_chunk()?);
            let end = at.saturating_add(size(header));
            let body = self.unread().get(at + HEADER_BYTES..end)?;
            if RequestKind(header.kind) == RequestKind::RETURN
                && let Some(result) = body.strip_prefix(&call.to_le_bytes())
            {
                let result = result.to_vec();
                let rest = self.start + end..self.end;
                self.buffer.copy_within(rest, self.start + at);
                self.end -= size(header);
                self.searched -= size(header);
                return Some(result);
            }
            at = end;
        }
        None
    }

    /// Cancels all requests that have arrived.
    pub(super) const fn cancel_all(&mut self) {
        self.cancelled = self.end - self.start;
    }
}

fn size(header: Header) -> usize {
    HEADER_BYTES.saturating_add(usize::try_from(header.body_bytes()).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(input: &mut Input, kinds: &[RequestKind], words: u32, piece: usize) {
        let message = |kind: &RequestKind| {
            let header = Header {
                words,
                kind: kind.0,
                schema: 0,
            };
            [&header.encode()[..], &vec![kind.0; words as usize * 8]].concat()
        };
        let mut bytes = &kinds.iter().flat_map(message).collect::<Vec<u8>>()[..];
        while !bytes.is_empty() {
            let room = input.room();
            let count = piece.min(room.len()).min(bytes.len());
            room[..count].copy_from_slice(&bytes[..count]);
            input.filled(count);
            bytes = &bytes[count..];
        }
    }

    fn cancelled(input: &mut Input) -> Vec<bool> {
        let mut request = Request::default();
        std::iter::from_fn(|| input.take(&mut request).then_some(request.is_cancelled)).collect()
    }

    #[test]
    fn requests_of_any_size_arrive_whole() {
        let (mut input, mut request) = (Input::default(), Request::default());
        for words in [1, 500, 100_000, 3] {
            feed(
                &mut input,
                &[RequestKind::EXEC, RequestKind::QUERY],
                words,
                777,
            );
            for kind in [RequestKind::EXEC, RequestKind::QUERY] {
                assert!(input.take(&mut request));
                assert_eq!(request.body, vec![kind.0; words as usize * 8]);
            }
            assert!(!input.take(&mut request));
        }
    }

    #[test]
    fn buffers_outlast_only_small_requests() {
        for (words, is_kept) in [(1000, true), (30_000, false)] {
            let (mut input, mut request) = (Input::default(), Request::default());
            feed(&mut input, &[RequestKind::EXEC], words, 777);
            input.shrink(KEPT_BYTES);
            assert!(input.take(&mut request));

            request.release();
            input.shrink(KEPT_BYTES);
            assert_eq!(request.body.capacity() > 0, is_kept);
            assert_eq!(input.buffer.capacity() > 0, is_kept);
        }
    }

    #[test]
    fn a_return_overtakes_requests_and_leaves_them_whole() {
        let mut input = Input::default();
        let (exec, result) = (RequestKind::EXEC, RequestKind::RETURN);
        let call = u64::from_le_bytes([result.0; 8]);
        feed(&mut input, &[exec, result, exec], 2, 5);
        assert_eq!(input.take_return(call + 1), None);
        assert_eq!(input.take_return(call), Some(vec![result.0; 8]));
        feed(&mut input, &[RequestKind::INTERRUPT], 1, 5);
        assert_eq!(cancelled(&mut input), [true, true, true]);
    }

    #[test]
    fn an_interrupt_cancels_only_the_requests_before_it() {
        let mut input = Input::default();
        let (exec, interrupt) = (RequestKind::EXEC, RequestKind::INTERRUPT);
        feed(&mut input, &[exec, exec, interrupt, exec], 1, 5);
        assert_eq!(cancelled(&mut input), [true, true, true, false]);
        assert!(!input.find_interrupt());
    }
}
