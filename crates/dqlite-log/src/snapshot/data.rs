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
use crate::encoding::{WORD, take_word, to_usize};
use crate::names::SnapshotName;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Flags in the byte after the magic number.
const LZ4_HAS_CHECKSUM: u8 = 0b100;
const LZ4_HAS_SIZE: u8 = 0b1000;

/// Creates the durable data as an LZ4 frame.
pub(super) fn write_frame(
    directory: &dyn Directory,
    name: SnapshotName,
    content: &dyn Content,
) -> io::Result<()> {
    create_atomically(directory, &name.data(), |output| compress(content, output))
}

/// The size of the file that [`write_frame`] would create.
pub(super) fn frame_bytes(content: &dyn Content) -> io::Result<u64> {
    let mut counter = Counter(0);
    compress(content, &mut counter)?;
    Ok(counter.0)
}

fn compress(content: &dyn Content, output: impl Write) -> io::Result<()> {
    // Upstream nodes need the size.
    let frame = FrameInfo::new()
        .content_size(Some(content.size()))
        .content_checksum(true)
        .block_size(BlockSize::Max256KB);

    let mut encoder = FrameEncoder::with_frame_info(frame, output);
    content.write_to(&mut encoder)?;
    encoder.try_finish()?;
    Ok(())
}

/// Counts bytes, and discards them.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Creates the durable data without compression, and its checksum.
pub(super) fn write_plain(
    directory: &dyn Directory,
    name: SnapshotName,
    content: &dyn Content,
) -> io::Result<()> {
    create_atomically(directory, &name.data(), |output| {
        let mut writer = ChecksumWriter {
            output,
            hasher: Hasher::new(),
        };
        content.write_to(&mut writer)?;

        // The checksum is durable before the data gets its name. Otherwise a crash could leave a
        // snapshot without a checksum. That passes for one of upstream, and is never checked.
        let checksum = writer.hasher.finalize();
        replace_file(directory, &name.checksum(), &checksum.to_le_bytes())
    })
}

/// Computes the checksum of the bytes that pass through.
struct ChecksumWriter<W> {
    output: W,
    hasher: Hasher,
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// The size of the content, if the data is an LZ4 frame that announces it.
pub(super) fn frame_content_bytes(
    directory: &dyn Directory,
    name: SnapshotName,
) -> io::Result<Option<u64>> {
    let start = read_start(directory, &name.data(), 2 * WORD)?;

    let Some([flags, _block_size, rest @ ..]) = start.strip_prefix(&LZ4_MAGIC) else {
        return Ok(None);
    };
    if flags & LZ4_HAS_SIZE == 0 {
        return Ok(None);
    }

    Ok(take_word(&mut &rest[..]))
}

/// The content of a snapshot in either format. The last read reports a wrong checksum.
pub(super) enum Reader {
    Frame(FrameReader),
    Plain(PlainReader),
}

pub(super) struct FrameReader {
    decoder: Box<FrameDecoder<BufReader<Input>>>,
    has_checksum: bool,
    /// The decoder would look for another frame if it were called again.
    has_ended: bool,
}

pub(super) struct PlainReader {
    input: BufReader<Input>,
    hasher: Hasher,
    /// The bytes in the file of the checksum, if that file exists.
    stored_checksum: Option<Vec<u8>>,
}

/// A file whose end is an error. The LZ4 decoder would take the end of the file between two blocks
/// for the end of the frame, and skip the checksum.
struct Input {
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

        let start = read_start(directory, &name.data(), WORD)?;
        if let Some([flags, ..]) = start.strip_prefix(&LZ4_MAGIC) {
            return Ok(Self::Frame(FrameReader {
                decoder: Box::new(FrameDecoder::new(input)),
                has_checksum: flags & LZ4_HAS_CHECKSUM != 0,
                has_ended: false,
            }));
        }

        // The read takes more than the four bytes, so a file that is too long does not match.
        let stored_checksum = match read_start(directory, &name.checksum(), WORD) {
            Ok(bytes) => Some(bytes),
            Err(reason) if reason.kind() == ErrorKind::NotFound => None,
            Err(reason) => return Err(reason),
        };
        Ok(Self::Plain(PlainReader {
            input,
            hasher: Hasher::new(),
            stored_checksum,
        }))
    }

    pub(super) const fn has_checksum(&self) -> bool {
        match self {
            Self::Frame(frame) => frame.has_checksum,
            Self::Plain(plain) => plain.stored_checksum.is_some(),
        }
    }

    pub(super) fn file_bytes(&mut self) -> u64 {
        self.input().get_ref().size
    }

    /// Describes the damage behind a failed read, or returns the error of the disk.
    pub(super) fn describe_damage(mut self, reason: &io::Error) -> io::Result<String> {
        let input = self.input();
        match input.get_mut().failure.take() {
            Some(failure) => Err(failure),
            None => Ok(format!("{reason}, before byte {}", consumed_bytes(input))),
        }
    }

    fn input(&mut self) -> &mut BufReader<Input> {
        match self {
            Self::Frame(frame) => frame.decoder.get_mut(),
            Self::Plain(plain) => &mut plain.input,
        }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // From here on, a result of 0 means the end of the content.
        if buffer.is_empty() {
            return Ok(0);
        }

        match self {
            Self::Frame(frame) => frame.read(buffer),
            Self::Plain(plain) => plain.read(buffer),
        }
    }
}

impl FrameReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.has_ended {
            return Ok(0);
        }

        let read = self.decoder.read(buffer).map_err(describe_frame_error)?;
        if read > 0 {
            return Ok(read);
        }

        // The decoder has compared the checksum, which does not cover bytes after the frame.
        if !is_at_end(self.decoder.get_ref()) {
            return Err(io::Error::other("more bytes follow the compressed data"));
        }
        self.has_ended = true;
        Ok(0)
    }
}

impl PlainReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !is_at_end(&self.input) {
            let read = self.input.read(buffer)?;
            self.hasher.update(&buffer[..read]);
            return Ok(read);
        }

        let checksum = self.hasher.clone().finalize().to_le_bytes();
        match &self.stored_checksum {
            Some(stored) if *stored != checksum => Err(io::Error::other("wrong checksum")),
            _ => Ok(0),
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

/// The number of bytes that have left the buffer.
fn consumed_bytes(input: &BufReader<Input>) -> u64 {
    input.get_ref().offset - input.buffer().len() as u64
}

fn is_at_end(input: &BufReader<Input>) -> bool {
    consumed_bytes(input) == input.get_ref().size
}

/// Puts an error of the decoder into words.
fn describe_frame_error(error: io::Error) -> io::Error {
    match error.downcast() {
        Ok(lz4_flex::frame::Error::ContentChecksumError) => io::Error::other("wrong checksum"),
        Ok(other) => io::Error::other(format!("cannot be decompressed ({other})")),
        Err(error) => error,
    }
}
