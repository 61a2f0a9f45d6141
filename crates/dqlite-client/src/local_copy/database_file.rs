//! Writes the files of a dump to one database file that SQLite can open.

use std::fs::File;
use std::io::{self, BufWriter, IntoInnerError, Write as _};
use std::path::{Path, PathBuf};

use super::page_format::{HEADER_BYTES, MAGIC};
use super::{TemporaryFile, wal};
use crate::admin::Piece;
use crate::platform::{self, FileExt as _};

/// The size of the pages of our nodes.
pub(super) const PAGE_BYTES: usize = 4096;

/// The offset of the two version bytes in the header: 2 with a write-ahead log, 1 without.
const VERSIONS_AT: u64 = 18;
const WITHOUT_LOG: [u8; 2] = [1, 1];
const CHUNK_BYTES: usize = 256 << 10;

/// A database file that is being written. It is removed if the copy is not completed.
pub(super) struct DatabaseFileWriter {
    database: PartialFile,
    log: Option<PartialFile>,
    files: usize,
}

struct PartialFile {
    file: BufWriter<File>,
    path: TemporaryFile,
}

impl PartialFile {
    fn create(path: PathBuf) -> io::Result<Self> {
        // The cluster controls access to the data, so other users must not read the copy.
        let file = platform::private_file()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        Ok(Self {
            file: BufWriter::with_capacity(CHUNK_BYTES, file),
            path: TemporaryFile(path),
        })
    }

    fn close(self) -> io::Result<(File, TemporaryFile)> {
        let file = self.file.into_inner().map_err(IntoInnerError::into_error)?;
        Ok((file, self.path))
    }
}

impl DatabaseFileWriter {
    /// Creates a new file in a directory.
    pub(super) fn begin(directory: &Path) -> io::Result<Self> {
        let name = format!("dqlite-copy-{:016x}.db", fastrand::u64(..));
        Ok(Self {
            database: PartialFile::create(directory.join(name))?,
            log: None,
            files: 0,
        })
    }

    /// Writes a piece of the dump. After [`Piece::End`] call [`finish`](Self::finish).
    pub(super) fn take(&mut self, piece: Piece) -> io::Result<()> {
        match piece {
            Piece::File { size: 0, .. } => self.files += 1,
            Piece::File { .. } => {
                if self.files == 1 {
                    let path = self.database.path.0.with_extension("log");
                    self.log = Some(PartialFile::create(path)?);
                }
                self.files += 1;
            }
            Piece::Bytes(bytes) => match (self.files, &mut self.log) {
                (1, _) => self.database.file.write_all(&bytes)?,
                (2, Some(log)) => log.file.write_all(&bytes)?,
                _ => return Err(invalid("the dump has too many files")),
            },
            Piece::End => {}
        }
        Ok(())
    }

    /// Completes the database. Returns its file and size; `None` if the dump was empty.
    pub(super) fn finish(self) -> io::Result<Option<(TemporaryFile, u64)>> {
        let (file, path) = self.database.close()?;
        if let Some(log) = self.log {
            let (mut log, _path) = log.close()?;
            wal::apply(&mut log, &file)?;
        }
        let bytes = file.metadata()?.len();
        if bytes == 0 {
            return Ok(None);
        }
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, 0)?;
        check(&header, bytes)?;
        file.write_all_at(&WITHOUT_LOG, VERSIONS_AT)?;
        Ok(Some((path, bytes)))
    }
}

/// The first page of a file with this many pages, and with an empty `sqlite_schema`.
#[expect(clippy::big_endian_bytes, reason = "SQLite's file format")]
pub(super) fn first_page_without_schema(pages: u32) -> Vec<u8> {
    let mut page = MAGIC.to_vec();
    // The page size, the two versions, no reserved bytes, and three fixed fractions.
    page.extend([0x10, 0, 1, 1, 0, 64, 32, 32]);
    // The change counter, the size, no free pages, the schema's version and its format.
    for field in [0, pages, 0, 0, 0, 4] {
        page.extend(field.to_be_bytes());
    }
    // No cache size, no auto-vacuum, and UTF-8.
    for field in [0_u32, 0, 1] {
        page.extend(field.to_be_bytes());
    }
    page.resize(HEADER_BYTES, 0);

    // The leaf of a table, without cells.
    page.extend([0x0d, 0, 0, 0, 0, 0x10, 0, 0]);
    page.resize(PAGE_BYTES, 0);
    page
}

/// Checks the header and the size of the file.
fn check(header: &[u8; HEADER_BYTES], bytes: u64) -> io::Result<()> {
    if !header.starts_with(MAGIC) {
        return Err(invalid("the copy is not an SQLite database"));
    }
    let page_bytes = match u64::from(wal::read_u32(header, 16) >> 16) {
        1 => 65536,
        bytes => bytes,
    };
    let pages = u64::from(wal::read_u32(header, 28));
    // The page count is valid only if it was written by the last change.
    let counts = wal::read_u32(header, 24) == wal::read_u32(header, 92);
    let is_whole = page_bytes >= 512 && bytes.is_multiple_of(page_bytes);
    if !is_whole || (counts && pages != bytes / page_bytes) {
        return Err(invalid("the copy is incomplete"));
    }
    Ok(())
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// An empty database in WAL mode with pages of 512 bytes.
    fn database() -> Vec<u8> {
        let mut page = vec![0; 512];
        page[..16].copy_from_slice(MAGIC);
        page[16..20].copy_from_slice(&[2, 0, 2, 2]);
        page[31] = 1;
        page
    }

    fn land(files: &[&[u8]]) -> io::Result<Option<Vec<u8>>> {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = DatabaseFileWriter::begin(folder.path())?;
        let mut landed = Ok(None);
        let taken = files.iter().try_for_each(|content| {
            let name = String::new();
            let size = content.len() as u64;
            writer.take(Piece::File { name, size })?;
            let chunks = content.chunks(100);
            chunks
                .map(|chunk| Piece::Bytes(Bytes::copy_from_slice(chunk)))
                .try_for_each(|piece| writer.take(piece))
        });
        match taken {
            Ok(()) => {
                if let Some((file, size)) = writer.finish()? {
                    let content = std::fs::read(&file.0).unwrap();
                    assert_eq!(content.len() as u64, size);
                    landed = Ok(Some(content));
                }
            }
            Err(error) => {
                drop(writer);
                landed = Err(error);
            }
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        landed
    }

    #[test]
    fn copied_database_needs_no_wal() {
        let landed = land(&[&database(), &[]]).unwrap().unwrap();
        assert_eq!(landed[18..20], [1, 1]);
        assert_eq!(
            (&landed[..18], &landed[20..]),
            (&database()[..18], &database()[20..])
        );
        assert!(land(&[]).unwrap().is_none());
        assert!(land(&[&[], &[]]).unwrap().is_none());
    }

    #[test]
    fn incomplete_copy_is_rejected() {
        let two_pages = {
            let mut database = database();
            database[31] = 2;
            database
        };
        let not_whole = "the copy is incomplete";
        for (files, why) in [
            (
                vec![&b"x".repeat(512)[..]],
                "the copy is not an SQLite database",
            ),
            (vec![&two_pages], not_whole),
            (vec![&database()[..500]], not_whole),
            (vec![&database(), &[1], &[1]], "the dump has too many files"),
        ] {
            assert_eq!(land(&files).unwrap_err().to_string(), why);
        }
        // A log without a complete frame is ignored.
        let landed = land(&[&database(), &[7; 600]]).unwrap().unwrap();
        assert_eq!(landed.len(), 512);
    }
}
