//! Reads and writes any range of bytes in a [`CheckedFile`], which has only whole blocks.
//!
//! A journal is written in pieces of a few bytes. So the last block that was written in part stays
//! in memory, until a write needs a part of another block. A read never writes, so a rollback needs
//! no space on the disk.

use std::io::{self, ErrorKind};

use crate::checked_file::CheckedFile;
use crate::page::pool::PAGE_BYTES;

type Block = [u8; PAGE_BYTES];

/// Each byte past the end is zero.
pub(super) struct BufferedFile {
    file: CheckedFile,
    bytes: u64,
    /// The index and the content of the block that the file lacks.
    open: Option<(usize, Box<Block>)>,
}

impl BufferedFile {
    pub(super) const fn new(file: CheckedFile) -> Self {
        Self {
            file,
            bytes: 0,
            open: None,
        }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The free space of the disk; `None` if the file system does not tell.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.file.free_bytes()
    }

    /// Fails with [`ErrorKind::UnexpectedEof`] only if the output reaches beyond the end. The
    /// output is filled all the same.
    pub(super) fn read(&self, mut output: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !output.is_empty() {
            let (index, start, length) = locate(offset, output.len())?;
            let (part, rest) = output.split_at_mut(length);

            if let Ok(whole) = <&mut Block>::try_from(&mut *part) {
                self.read_block(index, whole)?;
            } else {
                let mut block = [0; PAGE_BYTES];
                self.read_block(index, &mut block)?;
                part.copy_from_slice(&block[start..start + length]);
            }

            output = rest;
            offset += length as u64;
        }

        if offset > self.bytes {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    pub(super) fn write(&mut self, mut input: &[u8], mut offset: u64) -> io::Result<()> {
        while !input.is_empty() {
            let (index, start, length) = locate(offset, input.len())?;
            let (part, rest) = input.split_at(length);

            if let Ok(whole) = <&Block>::try_from(part) {
                self.file.write(index, whole)?;
                self.open.take_if(|(open, _)| *open == index);
            } else {
                self.open_block(index)?[start..start + length].copy_from_slice(part);
            }

            input = rest;
            offset += length as u64;
            self.bytes = self.bytes.max(offset);
        }
        Ok(())
    }

    /// Changes the size. A file that grows gets zeros.
    pub(super) fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        if bytes < self.bytes {
            let (index, start, _) = locate(bytes, 0)?;
            let blocks = index + usize::from(start > 0);

            self.file.truncate(blocks)?;
            self.open.take_if(|(open, _)| *open >= blocks);
            if start > 0 {
                self.open_block(index)?[start..].fill(0);
            }
        }

        self.bytes = bytes;
        Ok(())
    }

    fn read_block(&self, index: usize, block: &mut Block) -> io::Result<()> {
        match &self.open {
            Some((open, content)) if *open == index => *block = **content,
            _ => self.file.read(index, block)?,
        }
        Ok(())
    }

    /// Makes this the block in memory. After an error, the former block is still there.
    fn open_block(&mut self, index: usize) -> io::Result<&mut Block> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != index) {
            if let Some((former, content)) = &self.open {
                self.file.write(*former, content)?;
            }

            let mut content = Box::new([0; PAGE_BYTES]);
            self.file.read(index, &mut content)?;
            self.open = Some((index, content));
        }

        let (_, content) = self.open.as_mut().expect("the block was just opened");
        Ok(content)
    }
}

/// The index of the block at an offset, the position in that block, and how many of this many bytes
/// lie in that block.
fn locate(offset: u64, bytes: usize) -> io::Result<(usize, usize, usize)> {
    let offset = usize::try_from(offset).map_err(io::Error::other)?;
    let start = offset % PAGE_BYTES;
    Ok((offset / PAGE_BYTES, start, bytes.min(PAGE_BYTES - start)))
}

#[cfg(test)]
mod tests {
    use dqlite_log::{BadBlock, BadWrite, Directory as _, SimulatedDirectory};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const BAD_WRITES: &[BadWrite] = &[
        BadWrite::Lost,
        BadWrite::Damaged(BadBlock::WrongBytes),
        BadWrite::Damaged(BadBlock::Unreadable),
    ];

    /// An offset or a length. Half of them are whole blocks.
    fn size() -> impl Strategy<Value = usize> {
        prop_oneof![
            0..3 * PAGE_BYTES,
            (0..4_usize).prop_map(|it| it * PAGE_BYTES)
        ]
    }

    proptest! {
        #[test]
        fn file_equals_a_vector_or_fails_after_a_bad_write(
            steps in vec((size(), size(), any::<u8>()), 1..40),
            skipped in 0..80_u64,
            bad in select(BAD_WRITES),
        ) {
            let directory = SimulatedDirectory::new(0);
            directory.spoil_unnamed_write(skipped, bad);
            let file = CheckedFile::new(directory.create_unnamed().unwrap(), None);
            let (mut file, mut model) = (BufferedFile::new(file), Vec::new());

            for (offset, length, byte) in steps {
                let end = offset + length.max(1);
                let mut output = vec![byte; end - offset];
                let result = if byte < 30 {
                    model.resize(offset, 0);
                    file.truncate(offset as u64)
                } else if byte < 150 {
                    model.resize(model.len().max(end), 0);
                    model[offset..end].fill(byte);
                    file.write(&output, offset as u64)
                } else {
                    file.read(&mut output, offset as u64)
                };

                let kind = result.as_ref().err().map(io::Error::kind);
                let is_short = kind == Some(ErrorKind::UnexpectedEof);
                if result.is_err() && !is_short {
                    prop_assert!(!directory.awaits_unnamed_write());
                    break;
                }
                prop_assert_eq!(file.bytes(), model.len() as u64);
                if byte >= 150 {
                    prop_assert_eq!(is_short, end > model.len());
                    let mut padded = model.clone();
                    padded.resize(end, 0);
                    prop_assert!(output == padded[offset..]);
                }
            }
        }
    }
}
