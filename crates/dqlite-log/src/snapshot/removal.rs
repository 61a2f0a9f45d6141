//! Removes large files in steps.
//!
//! With the mount option `discard`, the removal of 80 MB can keep the disk busy for 0.2 s, and each
//! commit waits for that. So a file first loses its name, and then shrinks by small steps.

use std::io;

use super::pace::{Pace, Progress};
use crate::directory::Directory;

const STEP_BYTES: u64 = 512 << 10;
/// The removal keeps at most this many files open.
const MAX_OPEN_FILES: usize = 32;

/// Removes these files. Their space has returned when the call ends.
pub(super) fn remove_all(
    directory: &dyn Directory,
    names: &[&String],
    pace: &dyn Pace,
) -> io::Result<()> {
    let has_time = || pace.is_ahead(1.0);

    let mut removed = Vec::new();
    for name in names {
        if removed.len() == MAX_OPEN_FILES || !has_time() {
            directory.remove(name)?;
        } else if let Some(file) = directory.take(name)?
            && let Ok(size) = file.size()
            && size > STEP_BYTES
        {
            removed.push((file, size));
        }
    }
    if removed.is_empty() {
        return Ok(());
    }

    // Otherwise a crash could bring a name back for a file that is cut, which counts as damage.
    directory.sync()?;

    let mut progress = Progress::new(pace, removed.iter().map(|(_, size)| size).sum());
    for (file, mut size) in removed {
        // Closing the file frees all that is left, also after an error.
        while size > 0 && has_time() {
            let step = size.min(STEP_BYTES);
            size -= step;
            if file.truncate(size).is_err() {
                break;
            }

            progress.add(step);
            progress.rest();
        }
    }
    Ok(())
}
