//! Reads parts of a file through a small buffer, so a huge foreign file takes no memory.

use std::io;
use std::ops::Range;

use crate::directory::File;
use crate::encoding::{is_zero, to_usize};

const WINDOW_BYTES: usize = 256 << 10;

pub(super) struct Window {
    file: Box<dyn File>,
    /// The size of the file.
    pub(super) size: usize,
    /// The bytes of the file from `start` on.
    buffer: Vec<u8>,
    start: usize,
}

impl Window {
    pub(super) fn new(file: Box<dyn File>) -> io::Result<Self> {
        let size = to_usize(file.size()?);

        Ok(Self {
            file,
            size,
            buffer: Vec::new(),
            start: 0,
        })
    }

    /// Returns `length` bytes at this offset, or fewer at the end of the file.
    pub(super) fn get(&mut self, offset: usize, length: usize) -> io::Result<&[u8]> {
        let start = offset.min(self.size);
        let end = (offset + length).min(self.size);

        let is_buffered = self.start <= start && end <= self.start + self.buffer.len();
        if !is_buffered {
            let read_bytes = length.max(WINDOW_BYTES).min(self.size - start);
            self.buffer.resize(read_bytes, 0);
            self.file.read_at(&mut self.buffer, start as u64)?;
            self.start = start;
        }

        Ok(&self.buffer[start - self.start..end - self.start])
    }

    /// Copies bytes that the file has.
    pub(super) fn copy(&mut self, bytes: Range<usize>) -> io::Result<Vec<u8>> {
        assert!(bytes.end <= self.size, "the caller has checked the size");

        if bytes.len() < WINDOW_BYTES / 4 {
            return Ok(self.get(bytes.start, bytes.len())?.to_vec());
        }

        // A large entry is read into its own memory, which saves a copy.
        let mut copy = vec![0; bytes.len()];
        self.file.read_at(&mut copy, bytes.start as u64)?;
        Ok(copy)
    }

    /// The offset of the first byte from `offset` on that is not zero.
    pub(super) fn find_nonzero(&mut self, offset: usize) -> io::Result<Option<usize>> {
        const STEP: usize = 4096;

        for start in (offset..self.size).step_by(STEP) {
            let bytes = self.get(start, STEP)?;

            // `is_zero` is much faster than the search for the byte.
            if !is_zero(bytes) {
                let position = bytes.iter().position(|byte| *byte != 0);
                return Ok(position.map(|position| start + position));
            }
        }
        Ok(None)
    }
}
