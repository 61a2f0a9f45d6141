//! The content of a journal: in memory while it is small, and then in a [`TemporaryFile`].

use std::io::{self, ErrorKind};

use super::memory::Charge;
use super::temporary_file::TemporaryFile;

/// The growth after which the content tries again to move to a file.
const STEP_BYTES: usize = 2 << 20;

/// On a full disk the content stays in the memory of its session, so that a delete still works.
pub(crate) enum OverflowFile {
    Memory(Vec<u8>, Charge),
    File(TemporaryFile),
}

impl Default for OverflowFile {
    fn default() -> Self {
        Self::Memory(Vec::new(), Charge::default())
    }
}

impl OverflowFile {
    pub(crate) const fn bytes(&self) -> u64 {
        match self {
            Self::Memory(content, _) => content.len() as u64,
            Self::File(file) => file.bytes(),
        }
    }

    pub(crate) fn read(&self, output: &mut [u8], offset: u64) -> io::Result<()> {
        let content = match self {
            Self::Memory(content, _) => content,
            Self::File(file) => return file.read(output, offset),
        };

        let rest = content.get(index(offset)?..).unwrap_or_default();
        io::Read::read_exact(&mut &*rest, output)
    }

    pub(crate) fn write(&mut self, input: &[u8], offset: u64) -> io::Result<()> {
        let start = index(offset)?;
        let end = start + input.len();
        self.move_to_file_before(end)?;

        let (content, charge) = match self {
            Self::Memory(content, charge) => (content, charge),
            Self::File(file) => return file.write(input, offset),
        };
        if end > content.len() {
            if !charge.resize(end) {
                return Err(ErrorKind::OutOfMemory.into());
            }
            content.resize(end, 0);
        }
        content[start..end].copy_from_slice(input);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        match self {
            Self::Memory(content, charge) => {
                content.truncate(index(bytes)?);
                charge.resize(content.len());
                Ok(())
            }
            Self::File(file) => file.truncate(bytes),
        }
    }

    /// Moves the content to a file if this new size passes a step, and the disk has room.
    fn move_to_file_before(&mut self, bytes: usize) -> io::Result<()> {
        if let Self::Memory(content, _) = self
            && bytes / STEP_BYTES > content.len() / STEP_BYTES
            && let Some(mut file) = TemporaryFile::create_for_journal()
            && file.has_ample_room()
        {
            file.write(content, 0)?;
            *self = Self::File(file);
        }
        Ok(())
    }
}

fn index(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}
