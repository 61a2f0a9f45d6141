//! The files that commands create. None replaces another file unless the user allows it.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use dqlite_client::internal::platform;

use crate::cli::failure::{Context as _, Failure, Result};

/// Fails if a new file would replace one that the user may still need.
pub(crate) fn check(path: &Path, overwrites: bool) -> Result<()> {
    // The rename at the end would fail, when the query of an export may have deleted its rows.
    let name = path.as_os_str().as_encoded_bytes();
    if path.is_dir() || name.ends_with(b"/") || name.ends_with(b"/.") {
        let text = format!("{} is a directory; name a file in it", path.display());
        return Err(Failure::usage(text));
    }
    if let Err(error) = fs::symlink_metadata(path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(Failure::unwritten(path, &error));
    }

    // The new file is renamed over the path. That would destroy a device or a pipe.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        let text = format!(
            "{} is a device, a pipe or a socket; name a regular file",
            path.display()
        );
        return Err(Failure::usage(text));
    }

    if overwrites || !path.exists() {
        return Ok(());
    }
    let text = format!("{} exists already; --force replaces it", path.display());
    Err(Failure::unsafe_without_force(text))
}

/// Checks the path of a new database.
///
/// SQLite would apply a WAL or a journal beside the path to the new file. Such a file is never
/// removed, because it may hold commits of a database that is still open.
pub(crate) fn check_database(path: &Path, overwrites: bool) -> Result<()> {
    for suffix in ["-wal", "-journal"] {
        let mut journal = path.as_os_str().to_owned();
        journal.push(suffix);
        if fs::metadata(&journal).is_ok_and(|file| file.len() > 0) {
            return Err(Failure::unsafe_without_force(format!(
                "{} belongs to another database, and SQLite would apply it to the new file; \
                 choose another name, or remove it",
                journal.display()
            )));
        }
    }
    check(path, overwrites)
}

/// Creates a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<()> {
    let mut options = platform::private_file();
    let file = options.write(true).create_new(true).open(path);
    match file.and_then(|mut file| file.write_all(text.as_bytes())) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(not_overwritten(path)),
        written => written.context(format_args!("write {}", path.display())),
    }
}

pub(crate) fn not_overwritten(path: &Path) -> Failure {
    Failure::unsafe_without_force(format!("{} exists and is not overwritten", path.display()))
}
