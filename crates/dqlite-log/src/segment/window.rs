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
        let (start, end) = (offset.min(self.size), (offset + length).min(self.size));
        if start < self.start || end > self.start + self.buffer.len() {
            self.buffer
                .resize(length.max(WINDOW_BYTES).min(self.size - start), 0);
            self.file.read_at(&mut self.buffer, start as u64)?;
            self.start = start;
        }
        Ok(&self.buffer[start - self.start..end - self.start])
    }

    /// Copies bytes that the file has.
    pub(super) fn copy(&mut self, bytes: Range<usize>) -> io::Result<Vec<u8>> {
        if bytes.len() < WINDOW_BYTES / 4 {
            return Ok(self.get(bytes.start, bytes.len())?.to_vec());
        }
        let mut copy = vec![0; bytes.len()];
        self.file.read_at(&mut copy, bytes.start as u64)?;
        Ok(copy)
    }

    /// The offset of the first byte from `offset` on that is not zero.
    pub(super) fn skip_zeros(&mut self, offset: usize) -> io::Result<Option<usize>> {
        const STEP: usize = 4096;
        for start in (offset..self.size).step_by(STEP) {
            let bytes = self.get(start, STEP)?;
            if !is_zero(bytes) {
                return Ok(bytes.iter().position(|it| *it != 0).map(|at| start + at));
            }
        }
        Ok(None)
    }
}
