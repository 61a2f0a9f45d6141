//! The file that is copied into a cluster.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Write as _};
use std::path::Path;

use lz4_flex::frame::FrameDecoder;
use rusqlite::ffi;

use super::database::Database;
use super::digest;
use super::failure::{Failure, Result};
use super::input::{Content, Input};
use super::partial::PartialDirectory;
use super::progress::{Progress, Unit};
use super::reader::Reader as _;

/// A database that stays unchanged while it is read.
pub(super) struct Source {
    pub(super) database: Database,
    /// The SHA-256 of the file.
    pub(super) id: String,
    /// Closing any descriptor of a file releases SQLite's locks on it, so this one is closed last.
    _file: Option<File>,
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
    pub(super) fn open(input: &Input, progress: &mut Progress) -> Result<Self> {
        let opened = match input.content() {
            Content::Sqlite => Database::open(&input.path)
                .map_err(Failure::from)
                .and_then(|database| Self::check(database, &input.path, progress)),
            Content::Lz4 => Self::decompressed(&input.path, progress),
            Content::Other if input.bytes == 0 => Err(Failure::bad_data("the file is empty")),
            Content::Other => Err(Failure::bad_data(
                "this is not an SQLite database, or it is encrypted",
            )),
        };
        opened.map_err(|error| error.during(input))
    }

    /// A temporary database, which nothing else can change.
    pub(super) const fn loaded(database: Database, id: String) -> Self {
        Self {
            database,
            id,
            _file: None,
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
        let mut file = File::open(path)?;
        let mut id = digest::of(&mut file, progress)?;
        // Recent changes are in the log until SQLite moves them to the file.
        let mut log = path.as_os_str().to_owned();
        log.push("-wal");
        if fs::metadata(&log).is_ok_and(|log| log.len() > 0) {
            id.push('-');
            id.push_str(&digest::of_file(log.as_ref(), progress)?);
        }
        Ok(Self {
            database,
            id,
            _file: Some(file),
        })
    }
}
