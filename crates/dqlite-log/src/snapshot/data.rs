//! Writes, reads and checks the data of a snapshot, piece by piece.
//!
//! ```text
//! snapshot-T-I-MS   one LZ4 frame that ends with the checksum of its content, or the plain content
//! checksum-T-I-MS   only beside plain content: its CRC-32, as u32 in little-endian order
//! ```
//!
//! An upstream node without compression reads nothing but the plain content, and ignores files
//! with other names. That is why this checksum has a file of its own.

use std::io::{self, BufReader, ErrorKind, Read, Write};

use crc32fast::Hasher;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::Content;
use crate::block_writer::{PIECE_BYTES, create_atomically, replace_file};
use crate::directory::{Directory, File, read_start};
use crate::encoding::{WORD, to_usize};
use crate::names::SnapshotName;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Flags in the byte after the magic number.
const LZ4_HAS_CHECKSUM: u8 = 0b100;
const LZ4_HAS_SIZE: u8 = 0b1000;

pub(super) fn write_frame(
    directory: &dyn Directory,
    name: SnapshotName,
    content: &dyn Content,
) -> io::Result<()> {
    // Upstream nodes need the size.
    let frame = FrameInfo::new()
        .content_size(Some(content.size()))
        .content_checksum(true)
        .block_size(BlockSize::Max256KB);
    create_atomically(directory, &name.data(), |output| {
        let mut encoder = FrameEncoder::with_frame_info(frame, output);
        content.write_to(&mut encoder)?;
        Ok(encoder.try_finish()?)
    })
}

pub(super) fn write_plain(
    directory: &dyn Directory,
    name: SnapshotName,
    content: &dyn Content,
) -> io::Result<()> {
    create_atomically(directory, &name.data(), |output| {
        let mut summing = Summing(output, Hasher::new());
        content.write_to(&mut summing)?;
        let sum = summing.1.finalize().to_le_bytes();
        replace_file(directory, &name.checksum(), &sum)
    })
}

/// Computes the checksum of the bytes that pass through.
struct Summing<W>(W, Hasher);

impl<W: Write> Write for Summing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// The size of the content, if the data is an LZ4 frame that announces it.
pub(super) fn frame_content_bytes(
    directory: &dyn Directory,
    name: SnapshotName,
) -> io::Result<Option<u64>> {
    let start = read_start(directory, &name.data(), 2 * WORD)?;
    Ok(match start.strip_prefix(&LZ4_MAGIC) {
        Some([flags, _, size @ ..]) if flags & LZ4_HAS_SIZE != 0 => {
            size.first_chunk().copied().map(u64::from_le_bytes)
        }
        _ => None,
    })
}

/// The content of a snapshot in either format. The last read reports a wrong checksum.
pub(super) enum Reader {
    Frame {
        decoder: Box<FrameDecoder<BufReader<Input>>>,
        has_checksum: bool,
        has_ended: bool,
    },
    Plain {
        input: BufReader<Input>,
        found: Hasher,
        wanted: Option<Vec<u8>>,
    },
}

/// A file whose end is an error. The LZ4 decoder would take the end of the file between two blocks
/// for the end of the frame, and skip the checksum.
pub(super) struct Input {
    file: Box<dyn File>,
    size: u64,
    offset: u64,
    /// An error of the disk. Decoders wrap errors, and this one must not pass for damage.
    failure: Option<io::Error>,
}

impl Reader {
    pub(super) fn open(directory: &dyn Directory, name: SnapshotName) -> io::Result<Self> {
        let file = directory.open(&name.data())?;
        let size = file.size()?;
        let input = Input {
            file,
            size,
            offset: 0,
            failure: None,
        };
        let input = BufReader::with_capacity(PIECE_BYTES.min(to_usize(size)), input);
        if let Some(&[flags, ..]) =
            read_start(directory, &name.data(), WORD)?.strip_prefix(&LZ4_MAGIC)
        {
            return Ok(Self::Frame {
                decoder: Box::new(FrameDecoder::new(input)),
                has_checksum: flags & LZ4_HAS_CHECKSUM != 0,
                has_ended: false,
            });
        }
        let wanted = match read_start(directory, &name.checksum(), WORD) {
            Err(reason) if reason.kind() == ErrorKind::NotFound => None,
            read => Some(read?),
        };
        Ok(Self::Plain {
            input,
            found: Hasher::new(),
            wanted,
        })
    }

    pub(super) const fn has_checksum(&self) -> bool {
        matches!(
            self,
            Self::Frame {
                has_checksum: true,
                ..
            } | Self::Plain {
                wanted: Some(_),
                ..
            }
        )
    }

    pub(super) fn file_bytes(&mut self) -> u64 {
        self.input().get_ref().size
    }

    /// Describes the damage behind a failed read, or returns the error of the disk.
    pub(super) fn explain(mut self, reason: &io::Error) -> io::Result<String> {
        let input = self.input();
        let what = format!("{reason}, before byte {}", consumed(input));
        input.get_mut().failure.take().map_or(Ok(what), Err)
    }

    fn input(&mut self) -> &mut BufReader<Input> {
        match self {
            Self::Frame { decoder, .. } => decoder.get_mut(),
            Self::Plain { input, .. } => input,
        }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_at_end = |input: &BufReader<Input>| consumed(input) == input.get_ref().size;
        match self {
            _ if buffer.is_empty() => Ok(0),
            Self::Frame {
                has_ended: true, ..
            } => Ok(0),
            Self::Frame {
                decoder, has_ended, ..
            } => {
                let read = decoder.read(buffer).map_err(frame_error)?;
                if read == 0 && !is_at_end(decoder.get_ref()) {
                    return Err(io::Error::other("more bytes follow the compressed data"));
                }
                *has_ended = read == 0;
                Ok(read)
            }
            Self::Plain { input, found, .. } if !is_at_end(input) => input
                .read(buffer)
                .inspect(|read| found.update(&buffer[..*read])),
            Self::Plain {
                found,
                wanted: Some(wanted),
                ..
            } if *wanted != found.clone().finalize().to_le_bytes() => {
                Err(io::Error::other("wrong checksum"))
            }
            Self::Plain { .. } => Ok(0),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(to_usize(self.size - self.offset));
        if length == 0 && !buffer.is_empty() {
            return Err(io::Error::other("cut off"));
        }
        if let Err(reason) = self.file.read_at(&mut buffer[..length], self.offset) {
            self.failure = Some(reason);
            return Err(ErrorKind::Other.into());
        }
        self.offset += length as u64;
        Ok(length)
    }
}

fn consumed(input: &BufReader<Input>) -> u64 {
    input.get_ref().offset - input.buffer().len() as u64
}

/// Puts an error of the decoder into words.
fn frame_error(error: io::Error) -> io::Error {
    match error.downcast() {
        Ok(lz4_flex::frame::Error::ContentChecksumError) => io::Error::other("wrong checksum"),
        Ok(other) => io::Error::other(format!("cannot be decompressed ({other})")),
        Err(error) => error,
    }
}
