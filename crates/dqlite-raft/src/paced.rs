//! Writes large files so that commits on the same disk hardly wait.

use std::fs::File;
use std::io::{self, BufWriter, Write};

/// Larger pieces make the file faster, and the commits beside it slower.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// Sends what was written to a file to the disk, and waits for it.
pub(crate) type WriteOut = fn(&File) -> io::Result<()>;

pub(crate) fn writer(file: &File, write_out: WriteOut) -> BufWriter<Paced<'_>> {
    BufWriter::with_capacity(
        PIECE_BYTES,
        Paced {
            file,
            cached: 0,
            write_out,
        },
    )
}

/// Waits for the disk after each piece, so that a commit finds at most one piece in front of it.
pub(crate) struct Paced<'a> {
    file: &'a File,
    cached: usize,
    write_out: WriteOut,
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.cached >= PIECE_BYTES {
            (self.write_out)(self.file)?;
            self.cached = 0;
        }
        let written = self.file.write(bytes)?;
        self.cached += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
