//! Writes a file from its beginning, in the aligned blocks that direct I/O needs.

use std::io::{self, Write};
use std::ops::Range;

use memmap2::MmapMut;

use crate::directory::{Directory, File};
use crate::encoding::to_usize;
use crate::names::TEMPORARY_PREFIX;

/// Files beside the log are written in pieces of this size, so a commit finds at most one piece in
/// front of it. Larger pieces make a snapshot faster, and the commits beside it slower.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Aligned memory for one write.
#[derive(Debug)]
pub(crate) struct Buffer {
    memory: MmapMut,
    /// The part of `memory` that is used: whole blocks, at an aligned address.
    aligned: Range<usize>,
    block_bytes: usize,
}

/// A buffered writer. `flush` pads the last block with zeros, and the next one writes it again.
///
/// The second write cannot harm what a sync has stored in that block. It repeats those bytes, and
/// a disk writes a sector completely or not at all.
#[derive(Debug)]
pub(crate) struct BlockWriter {
    file: Box<dyn File>,
    /// The first `buffered` bytes of the buffer belong at `offset`, the start of a block.
    buffer: Buffer,
    buffered: usize,
    offset: u64,
}

impl Buffer {
    /// A large buffer uses huge pages. Direct I/O then gives the disk one contiguous range instead
    /// of a list of pages, which is faster for small writes too.
    pub(crate) fn new(directory: &dyn Directory, bytes: usize) -> io::Result<Self> {
        let block_bytes = directory.block_bytes();
        let bytes = bytes.next_multiple_of(block_bytes);

        let is_huge = bytes >= HUGE_PAGE_BYTES;
        let alignment = if is_huge {
            HUGE_PAGE_BYTES
        } else {
            block_bytes
        };

        // A mapping is aligned only to a page. With the extra bytes, an aligned range fits into it.
        let memory = MmapMut::map_anon(bytes + alignment)?;
        #[cfg(target_os = "linux")]
        if is_huge {
            // A kernel without huge pages refuses the advice.
            let _ = memory.advise(memmap2::Advice::HugePage);
        }

        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(alignment) - address;
        Ok(Self {
            memory,
            aligned: start..start + bytes,
            block_bytes,
        })
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.aligned.clone()]
    }
}

impl BlockWriter {
    /// No write to the file is larger than the buffer.
    pub(crate) fn new(file: Box<dyn File>, buffer: Buffer) -> Self {
        Self {
            file,
            buffer,
            buffered: 0,
            offset: 0,
        }
    }

    /// The number of bytes that the writer has taken.
    pub(crate) const fn position(&self) -> u64 {
        self.offset + self.buffered as u64
    }

    pub(crate) fn file(&self) -> &dyn File {
        &*self.file
    }

    pub(crate) fn into_parts(self) -> (Box<dyn File>, Buffer) {
        (self.file, self.buffer)
    }

    /// Flushes, and writes zeros up to the offset `end` with the same call. The zeros end earlier
    /// if the buffer does.
    pub(crate) fn flush_padded(&mut self, end: u64) -> io::Result<()> {
        let block_bytes = self.buffer.block_bytes;
        assert!(end >= self.position(), "a flush leaves out buffered bytes");
        debug_assert!(
            self.offset.is_multiple_of(block_bytes as u64),
            "a write begins within a block"
        );

        // The buffer still has older bytes after the buffered ones. In a segment, those would
        // look like a damaged batch.
        let bytes = self.buffer.bytes();
        let wanted_bytes = to_usize(end - self.offset).min(bytes.len());
        let write_bytes = wanted_bytes.next_multiple_of(block_bytes);
        bytes[self.buffered..write_bytes].fill(0);

        self.file.write_at(&bytes[..write_bytes], self.offset)?;

        // An incomplete last block stays in the buffer, and begins the next write.
        let complete_bytes = self.buffered - self.buffered % block_bytes;
        bytes.copy_within(complete_bytes..self.buffered, 0);
        self.buffered -= complete_bytes;
        self.offset += complete_bytes as u64;
        Ok(())
    }

    /// Makes the file durable, with exactly the bytes that the writer has taken.
    fn finish(&mut self) -> io::Result<()> {
        self.flush()?;
        // The flush has padded the last block.
        self.file.truncate(self.position())?;
        self.file.sync()
    }
}

impl Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffered == self.buffer.aligned.len() {
            self.flush()?;
        }

        let free = &mut self.buffer.bytes()[self.buffered..];
        let taken = bytes.len().min(free.len());
        free[..taken].copy_from_slice(&bytes[..taken]);

        self.buffered += taken;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_padded(self.position())
    }
}

/// Creates or replaces a file durably. A crash leaves the old content or the new one.
pub fn replace_file(directory: &dyn Directory, name: &str, content: &[u8]) -> io::Result<()> {
    create_atomically(directory, name, |file| file.write_all(content))
}

/// Creates a durable file with the bytes that `fill` writes. A crash leaves all of it or nothing.
pub(crate) fn create_atomically(
    directory: &dyn Directory,
    name: &str,
    fill: impl FnOnce(&mut BlockWriter) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = format!("{TEMPORARY_PREFIX}{name}");
    let buffer = Buffer::new(directory, PIECE_BYTES)?;
    let mut writer = BlockWriter::new(directory.create(&temporary)?, buffer);

    let write_and_rename = || {
        fill(&mut writer)?;

        // The content is durable before the file gets its name. A disk may store the name first,
        // and a crash would then leave a segment `5-6` that is empty or has holes.
        writer.finish()?;
        directory.rename(&temporary, name)
    };
    if let Err(reason) = write_and_rename() {
        // The first error is reported. The next start removes the file in any case.
        let _ = directory.remove(&temporary);
        return Err(reason);
    }

    // The name is durable before the caller removes what the file replaces. Otherwise a crash
    // could keep the removal of `5-9`, and leave its entries in `tmp-5-6`, which a start removes.
    directory.sync()
}
