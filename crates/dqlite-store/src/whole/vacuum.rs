//! VACUUM for a database that is too large for one transaction.
//!
//! SQLite writes the compacted database to a temporary file, which then replaces the database as in
//! a restore. The write lock is held throughout, and readers go on.

use std::fs::File;
use std::io::{self, Read as _};

use rusqlite::{Connection, ffi};

use super::exclusive::{IfExists, TargetDatabase, Transfer};
use super::upload::Upload;
use crate::error::Error;
use crate::sqlite::{limits, vfs};

const PIECE_BYTES: u64 = 1 << 20;

/// The caller has removed the authorizer, which forbids `VACUUM INTO`.
pub(crate) fn run(sqlite: &Connection, target: TargetDatabase<'_>) -> Result<(), Error> {
    // The lock precedes the copy. A write between the copy and the restore would be lost.
    let exclusive = target.lock(target.name.as_bytes())?;
    let file = vfs::vacuum_into_temporary_file(sqlite)?;
    let bytes = file.metadata().map_err(|reason| failed(&reason))?.len();

    // The caller has checked that all members can apply a reference.
    let transfer = Transfer::choose(bytes, || Ok::<_, Error>(()))?;
    let mut upload = Upload::begin(target, bytes, IfExists::Replace, transfer)?;
    while !upload.is_complete() {
        if limits::must_end() {
            return Err(sqlite_error(
                ffi::SQLITE_INTERRUPT,
                "interrupted".to_owned(),
            ));
        }
        let piece = read_piece(&file).map_err(|reason| failed(&reason))?;
        upload.push(&piece)?;
    }

    upload.replace(&exclusive)
}

fn read_piece(file: &File) -> io::Result<Vec<u8>> {
    let mut piece = Vec::new();
    file.take(PIECE_BYTES).read_to_end(&mut piece)?;
    Ok(piece)
}

fn failed(reason: &io::Error) -> Error {
    sqlite_error(
        ffi::SQLITE_IOERR,
        format!("read the temporary file of VACUUM: {reason}"),
    )
}

fn sqlite_error(code: i32, message: String) -> Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(message)).into()
}
