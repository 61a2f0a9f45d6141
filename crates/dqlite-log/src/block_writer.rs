//! Writes a file from its beginning, in the aligned blocks that direct I/O needs.

use std::io::{self, Write};

use crate::directory::{Directory, File};
use crate::encoding::to_usize;
use crate::names::TEMPORARY_PREFIX;

/// Files beside the log are written in pieces of this size, so a commit finds at most one piece in
/// front of it. Larger pieces make a snapshot faster, and the commits beside it slower.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// A buffered writer. `flush` pads the last block with zeros, and the next one writes it again.
#[derive(Debug)]
pub(crate) struct BlockWriter {
    file: Box<dyn File>,
    block_bytes: usize,
    piece_bytes: usize,
    /// The buffer never moves. Its bytes from `start` on are aligned, and belong at `offset`.
    buffer: Vec<u8>,
    start: usize,
    offset: u64,
}

impl BlockWriter {
    /// No write to the file is larger than `piece_bytes`.
    pub(crate) fn new(file: Box<dyn File>, block_bytes: usize, piece_bytes: usize) -> Self {
        let piece_bytes = piece_bytes.next_multiple_of(block_bytes);
        let mut buffer = Vec::<u8>::with_capacity(block_bytes + piece_bytes);
        let start = buffer.as_ptr().addr().wrapping_neg() % block_bytes;
        buffer.resize(start, 0);
        Self {
            file,
            block_bytes,
            piece_bytes,
            buffer,
            start,
            offset: 0,
        }
    }

    /// The number of bytes that the writer has taken.
    pub(crate) const fn position(&self) -> u64 {
        self.offset + self.buffered() as u64
    }

    pub(crate) fn file(&self) -> &dyn File {
        &*self.file
    }

    pub(crate) fn into_file(self) -> Box<dyn File> {
        self.file
    }

    /// Flushes, and writes zeros up to the offset `end` with the same call.
    pub(crate) fn flush_padded(&mut self, end: u64) -> io::Result<()> {
        let (start, buffered) = (self.start, self.buffered());
        let padded = to_usize(end - self.offset)
            .clamp(buffered, self.piece_bytes)
            .next_multiple_of(self.block_bytes);
        self.buffer.resize(start + padded, 0);
        let written = self.file.write_at(&self.buffer[start..], self.offset);
        self.buffer.truncate(start + buffered);
        written?;
        let whole_blocks = buffered - buffered % self.block_bytes;
        self.buffer.drain(start..start + whole_blocks);
        self.offset += whole_blocks as u64;
        Ok(())
    }

    const fn buffered(&self) -> usize {
        self.buffer.len() - self.start
    }
}

impl Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffered() == self.piece_bytes {
            self.flush()?;
        }
        let taken = bytes.len().min(self.piece_bytes - self.buffered());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_padded(self.position())
    }
}

/// Creates a durable file with the bytes that `fill` writes. A crash leaves all of it or nothing.
pub(crate) fn create_atomically(
    directory: &dyn Directory,
    name: &str,
    fill: impl FnOnce(&mut BlockWriter) -> io::Result<()>,
) -> io::Result<()> {
    let unfinished = format!("{TEMPORARY_PREFIX}{name}");
    let file = directory.create(&unfinished)?;
    let mut writer = BlockWriter::new(file, directory.block_bytes(), PIECE_BYTES);
    let written = fill(&mut writer).and_then(|()| {
        writer.flush()?;
        writer.file.truncate(writer.position())?;
        writer.file.sync()?;
        directory.rename(&unfinished, name)
    });
    if written.is_err() {
        // The first error is reported. The next start removes the file in any case.
        let _ = directory.remove(&unfinished);
    }
    written.and_then(|()| directory.sync())
}
