//! The file that is copied into a cluster.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, ErrorKind, Write as _};
use std::path::Path;
use std::{panic, thread};

use dqlite_client::internal::platform;
use dqlite_client::internal::whole_file::{self, Limit};
use lz4_flex::frame::FrameDecoder;
use rusqlite::ffi;

use super::database::Database;
use super::digest;
use super::header::Size;
use super::input::{Content, Input};
use super::integrity::{check_as_far_as_possible, check_integrity};
use super::space::{self, Place};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, ProgressMode, Unit};

/// A database that stays unchanged while it is read.
pub(crate) struct Source {
    pub(crate) database: Database,
    /// The SHA-256 of the file.
    pub(crate) id: String,
    pub(crate) state: State,
    /// The file of the database, open for writing, if this process has made it.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "only Linux creates a node")
    )]
    pub(crate) temporary: Option<File>,
    /// Closing any descriptor of a file releases SQLite's locks on it, so this one is closed last.
    _file: Option<File>,
}

/// What the check of a source has found.
pub(crate) enum State {
    Sound,
    /// The tables are sound, but an index does not match them or cannot be checked.
    BadIndex(Failure),
    /// This process has built the database.
    FromText,
}

impl Source {
    /// Opens and checks a database file, or a compressed one.
    pub(crate) fn open(input: &Input, progress: &mut Progress) -> Result<Self> {
        Self::open_in(input, &space::temporary, progress)
    }

    /// The same, with the place in which a compressed file is unpacked.
    pub(crate) fn open_in(
        input: &Input,
        place: Place<'_>,
        progress: &mut Progress,
    ) -> Result<Self> {
        let opened = match input.content() {
            Content::Sqlite | Content::Lz4 => Self::checked(input, place, progress),
            Content::Other if input.bytes == 0 => Err(Failure::damaged("the file is empty")),
            Content::Other => Err(Failure::damaged(
                "this is not an SQLite database, or it is encrypted",
            )),
        };
        opened.context(input)
    }

    /// A temporary database, which nothing else can change.
    pub(crate) const fn loaded(database: Database, id: String) -> Self {
        Self {
            database,
            id,
            state: State::FromText,
            temporary: None,
            _file: None,
        }
    }

    /// Fails if an index does not match its table.
    pub(crate) fn require_integrity(&self) -> Result<()> {
        match &self.state {
            State::BadIndex(finding) if finding.status == ExitStatus::Damaged => {
                let advice = "REINDEX in sqlite3 may repair the file";
                Err(Failure::damaged(format!("{}. {advice}", finding.message)))
            }
            _ => Ok(()),
        }
    }

    /// Takes a snapshot and checks it, while another thread computes the hash of the file.
    fn checked(input: &Input, place: Place<'_>, progress: &mut Progress) -> Result<Self> {
        let mut file = File::open(&input.path)?;
        let mut temporary = None;
        let snapshot = match input.content() {
            Content::Lz4 => decompressed(input, place, progress).map(|(database, copy)| {
                temporary = Some(copy);
                database
            }),
            _ if input.is_temporary() => {
                temporary = Some(File::options().write(true).open(&input.path)?);
                snapshot(&input.path)
            }
            _ => snapshot(&input.path),
        };
        let (checked, sha256) = thread::scope(|scope| {
            let hash =
                scope.spawn(|| digest::of(&mut file, &mut Progress::new(ProgressMode::None)));
            let checked =
                snapshot.and_then(|database| Ok((state_of(&database, progress)?, database)));
            (checked, hash.join())
        });
        let mut id = sha256.unwrap_or_else(|panic| panic::resume_unwind(panic))?;
        let (state, database) = checked?;
        verify_checksum(&input.path, &id)?;
        // Recent changes are in the log until SQLite moves them to the file.
        let mut log = input.path.as_os_str().to_owned();
        log.push("-wal");
        if fs::metadata(&log).is_ok_and(|log| log.len() > 0) {
            id.push('-');
            id.push_str(&digest::of_file(log.as_ref(), progress)?);
        }
        Ok(Self {
            database,
            id,
            state,
            temporary,
            _file: Some(file),
        })
    }
}

/// Opens a temporary copy of a compressed database. Also returns its file, open for writing.
pub(crate) fn decompressed(
    input: &Input,
    place: Place<'_>,
    progress: &mut Progress,
) -> Result<(Database, File)> {
    let directory = place(Size::of(input).bytes)?;
    let copy = directory.path().join("database");
    progress.begin("decompressing", Unit::Bytes, 0);
    let mut from = FrameDecoder::new(BufReader::new(File::open(&input.path)?));
    let file = platform::create_private_file(&copy)?;
    let mut to = BufWriter::new(&file);
    digest::copy(&mut from, &mut to, progress).map_err(|error| match error.raw_os_error() {
        Some(_) => Failure::unwritten(&copy, &error),
        None => Failure::damaged(format!("corrupt or incomplete: {error}")),
    })?;
    to.flush()?;
    drop(to);
    super::write_back::confirm(&copy)?;

    // The open file stays readable without its name.
    Ok((snapshot(&copy)?, file))
}

/// Opens a file, and begins the transaction in which it is read.
fn snapshot(path: &Path) -> Result<Database> {
    const UNFINISHED: [i32; 3] = [
        ffi::SQLITE_READONLY_RECOVERY,
        ffi::SQLITE_READONLY_ROLLBACK,
        ffi::SQLITE_READONLY_DBMOVED,
    ];
    let database = Database::open(path)?;
    let begun = database.execute("PRAGMA cache_size = -8000; BEGIN; SELECT * FROM sqlite_schema");
    begun.map_err(|error| {
        let code = error.sqlite_extended_error_code().unwrap_or(0);
        if code == ffi::SQLITE_READONLY_DIRECTORY || code & 0xff == ffi::SQLITE_CANTOPEN {
            let text = "SQLite cannot create or open the files beside it, which it needs in WAL \
                        mode. Copy the file, with any -wal or -journal file, to a directory in \
                        which you may write";
            return Failure::failed(format!("{error}: {text}"));
        }
        if UNFINISHED.contains(&code) {
            let text = "a program that was writing to it did not end properly. Open the file once \
                        with that program or with sqlite3, which repairs it";
            return Failure::failed(format!("{error}: {text}"));
        }
        Failure::from(error).of_check()
    })?;
    Ok(database)
}

fn state_of(database: &Database, progress: &mut Progress) -> Result<State> {
    let Err(finding) = check_as_far_as_possible(database, progress) else {
        return Ok(State::Sound);
    };
    // This check leaves out only the comparison of indexes with their tables.
    check_integrity(database, "quick_check", progress)?;
    Ok(State::BadIndex(finding))
}

/// Fails if the file has a checksum beside it, as backups do, and that is another one.
fn verify_checksum(file: &Path, sha256: &str) -> Result<()> {
    let path = digest::path_of(file);
    let text = match whole_file::read(&path, Limit::SETTINGS) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read.context(path.display())?,
    };
    // Without its NUL bytes, UTF-16 is readable, too.
    let text = String::from_utf8_lossy(&text).replace('\0', "");
    if text.to_ascii_lowercase().contains(sha256) {
        return Ok(());
    }
    Err(Failure::damaged(format!(
        "the file is damaged or was changed: its checksum is not in {}. If the change is \
         intended, delete that file",
        path.display()
    )))
}
