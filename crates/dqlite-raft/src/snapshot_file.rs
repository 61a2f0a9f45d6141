//! Writes, reads and checks the data of a snapshot, piece by piece.
//!
//! ```text
//! snapshot-T-I-MS   one LZ4 frame that ends with the checksum of its content, or the plain content
//! checksum-T-I-MS   only beside plain content: its CRC-32, as u32 in little-endian order
//! ```
//!
//! An unmodified node without compression reads nothing but the plain content, and ignores files
//! with other names. That is why this checksum has a file of its own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::thread;

use crc32fast::Hasher;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use crate::file_names::{self, CHECKSUM_PREFIX, SNAPSHOT_PREFIX, checksum_name};
use crate::interface::Content;

/// Raft removes files with this prefix when it starts.
const UNFINISHED_PREFIX: &str = "tmp-";
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// In the byte after the magic number.
const LZ4_HAS_CHECKSUM: u8 = 0b100;
/// Larger pieces make a snapshot faster, and the commits beside it slower.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// The content of a snapshot in either format.
///
/// Damage is an error of the kind [`ErrorKind::InvalidData`]. It may come with the last read, so
/// nothing may be used before the end was read.
pub struct Reader {
    /// `None` after the end.
    source: Option<Source>,
    has_checksum: bool,
}

enum Source {
    Frame(Box<FrameDecoder<Unfinished>>),
    Plain {
        file: BufReader<File>,
        found: Hasher,
        wanted: Option<Vec<u8>>,
    },
}

/// Opens the data of a snapshot.
pub fn open(path: &Path) -> io::Result<Reader> {
    let mut file = BufReader::with_capacity(PIECE_BYTES, File::open(path)?);
    let (has_checksum, source) =
        if let Some(&[flags, ..]) = file.fill_buf()?.strip_prefix(&LZ4_MAGIC) {
            let decoder = Box::new(FrameDecoder::new(Unfinished(file)));
            (flags & LZ4_HAS_CHECKSUM != 0, Source::Frame(decoder))
        } else {
            let (found, wanted) = (Hasher::new(), stored_checksum(path)?);
            (
                wanted.is_some(),
                Source::Plain {
                    file,
                    found,
                    wanted,
                },
            )
        };
    Ok(Reader {
        source: Some(source),
        has_checksum,
    })
}

impl Reader {
    /// Returns false for some snapshots of earlier versions and of unmodified nodes.
    pub const fn has_checksum(&self) -> bool {
        self.has_checksum
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(source) = self.source.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(0);
        };
        let read = source.read(buffer)?;
        if read == 0 {
            source.check_end()?;
            self.source = None;
        }
        Ok(read)
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

impl Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Frame(decoder) => decoder.read(buffer).map_err(explain),
            Self::Plain { file, found, .. } => {
                let read = file.read(buffer)?;
                found.update(&buffer[..read]);
                Ok(read)
            }
        }
    }

    fn check_end(&mut self) -> io::Result<()> {
        match self {
            Self::Frame(decoder) => match decoder.get_mut().0.fill_buf()? {
                [] => Ok(()),
                _ => Err(damage("more bytes follow the compressed data")),
            },
            Self::Plain {
                found,
                wanted: Some(wanted),
                ..
            } if *wanted != found.clone().finalize().to_le_bytes() => Err(damage("wrong checksum")),
            Self::Plain { .. } => Ok(()),
        }
    }
}

/// A file within its frame. The decoder would take the end of the file between two blocks for the
/// end of the frame, and skip the checksum.
struct Unfinished(BufReader<File>);

impl Read for Unfinished {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(damage("cut off")),
            read => Ok(read),
        }
    }
}

/// Puts an error of the decoder into words.
fn explain(error: io::Error) -> io::Error {
    match error.downcast() {
        Ok(lz4_flex::frame::Error::ContentChecksumError) => damage("wrong checksum"),
        Ok(other) => damage(&format!("cannot be decompressed ({other})")),
        Err(error) => error,
    }
}

fn damage(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

fn stored_checksum(snapshot: &Path) -> io::Result<Option<Vec<u8>>> {
    let name = snapshot.file_name().unwrap_or_default().to_string_lossy();
    match fs::read(snapshot.with_file_name(checksum_name(&name))) {
        Err(reason) if reason.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Raft removes unfinished snapshots when it is initialized, which can take a second for each
/// gigabyte. A file that is open keeps its blocks, so another thread can free them afterwards.
pub(crate) fn free_unfinished_after<T>(directory: &Path, initialize: impl FnOnce() -> T) -> T {
    let prefix = [UNFINISHED_PREFIX, SNAPSHOT_PREFIX].concat();
    // Raft reports a directory that cannot be read.
    let mut names = file_names::names(directory).unwrap_or_default();
    names.retain(|name| name.starts_with(&prefix));
    let files: Vec<_> = names
        .iter()
        .map(|it| File::open(directory.join(it)))
        .collect();
    let result = initialize();
    if !files.is_empty() {
        let thread = thread::Builder::new().name("dqlite-unlink".to_owned());
        drop(thread.spawn(move || drop(files)));
    }
    result
}

/// Sends what was written to a file to the disk, and waits for it.
pub(crate) type WriteOut = fn(&File) -> io::Result<()>;

/// Creates a complete, synced snapshot. The caller syncs the directory.
pub(crate) fn write(
    (directory, name): (&Path, &str),
    content: &dyn Content,
    compress: bool,
    write_out: WriteOut,
) -> io::Result<()> {
    remove_unused_checksums(directory)?;
    let unfinished = directory.join(format!("{UNFINISHED_PREFIX}{name}"));
    let file = create(&unfinished)?;
    let paced = Paced {
        file: &file,
        cached: 0,
        write_out,
    };
    let out = BufWriter::with_capacity(PIECE_BYTES, paced);
    let encoded = if compress {
        write_frame(content, out)
    } else {
        write_plain(content, out, &directory.join(checksum_name(name)))
    };
    let written = encoded
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&unfinished, directory.join(name)));
    if written.is_err() {
        // The first error is reported.
        let _ = fs::remove_file(&unfinished);
    }
    written
}

fn write_frame(content: &dyn Content, out: impl Write) -> io::Result<()> {
    // Unmodified nodes need the size.
    let frame = FrameInfo::new()
        .content_size(Some(content.size()))
        .content_checksum(true)
        .block_size(BlockSize::Max256KB);
    let mut encoder = FrameEncoder::with_frame_info(frame, out);
    content
        .parts()
        .try_for_each(|part| encoder.write_all(part))?;
    encoder.finish()?.flush()
}

fn write_plain(content: &dyn Content, mut out: impl Write, checksum: &Path) -> io::Result<()> {
    let mut sum = Hasher::new();
    for part in content.parts() {
        sum.update(part);
        out.write_all(part)?;
    }
    out.flush()?;
    let mut file = create(checksum)?;
    file.write_all(&sum.finalize().to_le_bytes())?;
    file.sync_all()
}

/// Raft removes old snapshots, and does not know of their checksums.
fn remove_unused_checksums(directory: &Path) -> io::Result<()> {
    let names = file_names::names(directory)?;
    for name in &names {
        if let Some(numbers) = name.strip_prefix(CHECKSUM_PREFIX)
            && let data = [SNAPSHOT_PREFIX, numbers].concat()
            && file_names::snapshot_numbers(&data).is_some()
            && !names.contains(&data)
        {
            fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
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

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "snapshot-1-2-3";
    const TEXT: &[u8] = b"balance=1000, balance=1000, balance=1000, and some more";

    struct Text;

    impl Content for Text {
        fn size(&self) -> u64 {
            TEXT.len() as u64
        }

        fn parts(&self) -> Box<dyn Iterator<Item = &[u8]> + '_> {
            Box::new(TEXT.chunks(16))
        }
    }

    fn put(directory: &Path, name: &str, compress: bool) {
        write((directory, name), &Text, compress, |_| Ok(())).unwrap();
    }

    /// The content, if a checksum vouches for it.
    fn checked(path: &Path) -> Option<Vec<u8>> {
        let (mut reader, mut bytes) = (open(path).unwrap(), Vec::new());
        match reader.read_to_end(&mut bytes) {
            Ok(_) => reader.has_checksum().then_some(bytes),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
                None
            }
        }
    }

    #[test]
    fn every_changed_byte_and_every_cut_is_found() {
        for compress in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            put(directory.path(), NAME, compress);
            let path = directory.path().join(NAME);
            assert_eq!(checked(&path).as_deref(), Some(TEXT));
            let good = fs::read(&path).unwrap();
            for at in 0..good.len() {
                let mut changed = good.clone();
                changed[at] ^= 0x80;
                for bad in [&changed, &good[..at], &[&good, &good[..=at]].concat()] {
                    fs::write(&path, bad).unwrap();
                    assert_eq!(checked(&path), None, "byte {at} of {bad:?}");
                }
            }
        }
    }

    #[test]
    fn plain_snapshot_has_only_the_content_and_opens_without_its_checksum() {
        let directory = tempfile::tempdir().unwrap();
        put(directory.path(), NAME, false);
        let path = directory.path().join(NAME);
        assert_eq!(fs::read(&path).unwrap(), TEXT);
        fs::remove_file(directory.path().join("checksum-1-2-3")).unwrap();
        let mut reader = open(&path).unwrap();
        assert!(!reader.has_checksum());
        assert_eq!(io::read_to_string(&mut reader).unwrap().as_bytes(), TEXT);
    }

    #[test]
    fn checksum_goes_after_its_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        put(directory.path(), "snapshot-1-1-1", false);
        put(directory.path(), NAME, false);
        fs::remove_file(path("snapshot-1-1-1")).unwrap();
        fs::write(path("checksum-of-mine"), "").unwrap();
        put(directory.path(), "snapshot-1-4-5", true);
        assert!(!path("checksum-1-1-1").exists());
        assert!(path("checksum-1-2-3").exists() && path("checksum-of-mine").exists());
    }
}
