//! Finds room for a large temporary file, before the file is written.

use std::env;
use std::path::Path;

use super::partial::PartialDirectory;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::size;
use crate::system;

/// The most that a command puts into files that take memory, as in the `/tmp` of many systems.
pub(crate) const MAX_BYTES_IN_MEMORY: u64 = 256 << 20;

/// Creates a directory with room for a file of so many bytes.
pub(crate) type Place<'a> = &'a dyn Fn(u64) -> Result<PartialDirectory>;

/// The [`Place`] for temporary files. Without `TMPDIR`, a file that is too large for the system's
/// directory goes to `/var/tmp`, or else to the current directory.
pub(crate) fn temporary(bytes: u64) -> Result<PartialDirectory> {
    let usual = PartialDirectory::temporary()?;

    let is_named = env::var_os("TMPDIR").is_some_and(|value| !value.is_empty());
    if !is_named && !suits(usual.path(), bytes) {
        for other in ["/var/tmp", "."].map(Path::new) {
            if suits(other, bytes)
                && let Ok(directory) = PartialDirectory::within(other)
            {
                return Ok(directory);
            }
        }
    }

    require(usual.parent(), bytes, "a temporary copy of the database")
        .map_err(|failure| failure.followed_by("TMPDIR names another directory"))?;
    Ok(usual)
}

/// Fails unless the disk of a directory has so many free bytes for `what`.
pub(crate) fn require(directory: &Path, bytes: u64, what: &str) -> Result<()> {
    match system::free_bytes(directory) {
        Some(free) if free < bytes => Err(Failure::failed(format!(
            "{}: {what} needs {}, and {} are free; free some space, or use a larger disk",
            directory.display(),
            size(bytes),
            size(free)
        ))),
        _ => Ok(()),
    }
}

fn suits(directory: &Path, bytes: u64) -> bool {
    system::free_bytes(directory).is_none_or(|free| bytes <= free)
        && (bytes <= MAX_BYTES_IN_MEMORY || !system::is_in_memory(directory))
}
