//! Writes and reads the data of a snapshot piece by piece, as a plain file or as one LZ4 frame.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use crate::interface::Content;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Raft removes files with this prefix when it starts.
const UNFINISHED: &str = "tmp-";
/// Larger pieces make a snapshot faster, and the commits beside it slower.
const PIECE_BYTES: usize = 256 << 10;

/// Sends what was written to a file to the disk, and waits for it.
pub(crate) type WriteOut = fn(&File) -> io::Result<()>;

/// Creates a complete, synced file. The caller syncs the directory.
pub(crate) fn write(
    (directory, name): (&Path, &str),
    content: &dyn Content,
    compress: bool,
    write_out: WriteOut,
) -> io::Result<()> {
    let unfinished = directory.join(format!("{UNFINISHED}{name}"));
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&unfinished)?;
    let paced = Paced {
        file: &file,
        cached: 0,
        write_out,
    };
    let written = encode(content, compress, paced)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&unfinished, directory.join(name)));
    if written.is_err() {
        // The first error is reported.
        let _ = fs::remove_file(&unfinished);
    }
    written
}

/// Opens a file in either format. The end of a compressed one fails if its checksum is wrong.
pub(crate) fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::with_capacity(PIECE_BYTES, File::open(path)?);
    Ok(if file.fill_buf()?.starts_with(&LZ4_MAGIC) {
        Box::new(FrameDecoder::new(file))
    } else {
        Box::new(file)
    })
}

fn encode(content: &dyn Content, compress: bool, out: impl Write) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(PIECE_BYTES, out);
    if compress {
        // Unmodified nodes need the size.
        let frame = FrameInfo::new()
            .content_size(Some(content.size()))
            .content_checksum(true)
            .block_size(BlockSize::Max256KB);
        let mut encoder = FrameEncoder::with_frame_info(frame, &mut out);
        content
            .parts()
            .try_for_each(|part| encoder.write_all(part))?;
        encoder.finish()?;
    } else {
        content.parts().try_for_each(|part| out.write_all(part))?;
    }
    out.flush()
}

/// Waits for the disk after each piece, so that a commit finds at most one piece in front of it.
struct Paced<'a> {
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
