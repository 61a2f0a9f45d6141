//! Finds out whether the disk has stored a temporary file, before a command reads that file.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

/// Linux reports a failed write-back only to a sync. A later read gives zeros without an error, and
/// an import would copy those into the cluster.
pub(crate) fn confirm(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.sync_data().map_err(|reason| {
        let text = format!("the disk has not stored {}: {reason}", path.display());
        io::Error::new(reason.kind(), text)
    })
}
