//! The file that is copied into a cluster.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read as _, Write as _};
use std::path::Path;

use lz4_flex::frame::FrameDecoder;
use rusqlite::ffi;

use super::database::Database;
use super::digest;
use super::failure::{Failure, Result};
use super::partial::PartialDirectory;
use super::progress::{Progress, Unit};
use super::reader::Reader as _;

const SQLITE: &[u8] = b"SQLite format 3\0";
const START_BYTES: u64 = 4096;
const LZ4: &[u8] = &[0x04, 0x22, 0x4d, 0x18];

/// A database that stays unchanged while it is read.
pub(super) struct Source {
    pub(super) database: Database,
    /// The SHA-256 of the file.
    pub(super) id: String,
}

/// The kinds of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Sqlite,
    /// A compressed backup.
    Lz4,
    Other,
}

/// Looks at the beginning of a file, and returns it.
pub(super) fn content(path: &Path) -> Result<(Content, Vec<u8>)> {
    let named = |error| Failure::refused(format!("{}: {error}", path.display()));
    let mut start = Vec::new();
    let file = File::open(path).map_err(named)?;
    file.take(START_BYTES)
        .read_to_end(&mut start)
        .map_err(named)?;
    let content = if start.starts_with(SQLITE) {
        Content::Sqlite
    } else if start.starts_with(LZ4) {
        Content::Lz4
    } else {
        Content::Other
    };
    Ok((content, start))
}

/// Runs `PRAGMA quick_check` or `PRAGMA integrity_check`.
pub(super) fn check_integrity(mut database: &Database, pragma: &str) -> Result<()> {
    let findings = database.texts(&format!("PRAGMA {pragma}(3)"));
    let findings = findings.map_err(|error| Failure::from(error).of_check())?;
    if findings == ["ok"] {
        return Ok(());
    }
    Err(Failure::bad_data(findings.join("; ")).of_check())
}

impl Source {
    /// Opens and checks a database file, or a compressed one.
    pub(super) fn open(path: &Path, progress: &mut Progress) -> Result<Self> {
        let named = |error: Failure| error.during(path.display());
        let (content, _) = content(path)?;
        match content {
            Content::Sqlite => {
                let database = Database::open(path).map_err(Failure::from).map_err(named)?;
                Self::check(database, path, progress).map_err(named)
            }
            Content::Lz4 => Self::decompressed(path, progress).map_err(named),
            Content::Other if path.metadata().is_ok_and(|file| file.len() == 0) => {
                Err(named(Failure::bad_data("the file is empty")))
            }
            Content::Other => {
                let text = "this is not an SQLite database, or it is encrypted";
                Err(named(Failure::bad_data(text)))
            }
        }
    }

    fn decompressed(path: &Path, progress: &mut Progress) -> Result<Self> {
        let directory = PartialDirectory::temporary()?;
        let copy = directory.path().join("database");
        progress.begin("decompressing", Unit::Bytes, 0, 0);
        let mut from = FrameDecoder::new(BufReader::new(File::open(path)?));
        let mut to = BufWriter::new(File::create(&copy)?);
        digest::copy(&mut from, &mut to, progress).map_err(|error| match error.raw_os_error() {
            Some(_) => Failure::from(error),
            None => Failure::bad_data(format!("corrupt or incomplete: {error}")),
        })?;
        to.flush()?;
        // The open file stays readable without its name.
        let database = Database::open(&copy)?;
        Self::check(database, path, progress)
    }

    /// Takes a snapshot, checks it, and computes the hash of the file.
    fn check(database: Database, path: &Path, progress: &mut Progress) -> Result<Self> {
        const UNFINISHED: [i32; 3] = [
            ffi::SQLITE_READONLY_RECOVERY,
            ffi::SQLITE_READONLY_ROLLBACK,
            ffi::SQLITE_READONLY_DBMOVED,
        ];
        let begun =
            database.execute("PRAGMA cache_size = -8000; BEGIN; SELECT * FROM sqlite_schema");
        begun.map_err(|error| {
            let code = error.sqlite_extended_error_code().unwrap_or(0);
            if UNFINISHED.contains(&code) || code & 0xff == ffi::SQLITE_CANTOPEN {
                let text = "a program that was writing to it did not end properly. Open the file \
                            once with that program or with sqlite3, which repairs it";
                return Failure::refused(format!("{error}: {text}"));
            }
            Failure::from(error).of_check()
        })?;
        progress.begin("checking", Unit::Bytes, 0, 0);
        check_integrity(&database, "quick_check")?;
        progress.begin("reading", Unit::Bytes, 0, fs::metadata(path)?.len());
        let mut id = digest::of_file(path, progress)?;
        // Recent changes are in the log until SQLite moves them to the file.
        let mut log = path.as_os_str().to_owned();
        log.push("-wal");
        if fs::metadata(&log).is_ok_and(|log| log.len() > 0) {
            id.push('-');
            id.push_str(&digest::of_file(log.as_ref(), progress)?);
        }
        Ok(Self { database, id })
    }
}
