//! The place of SQLite's temporary files: large sorts, temporary tables and VACUUM.

use std::env;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::vfs;

/// Where SQLite looks, in its order.
const VARIABLES: [&str; 2] = ["SQLITE_TMPDIR", "TMPDIR"];
const DIRECTORIES: [&str; 3] = ["/var/tmp", "/usr/tmp", "/tmp"];

/// Puts the temporary files of the whole process into an existing directory, if the system has no
/// writable place for them.
pub fn set_fallback_temp_directory(path: &Path) {
    let named = VARIABLES
        .into_iter()
        .filter_map(env::var_os)
        .map(PathBuf::from);
    if named
        .chain(DIRECTORIES.map(PathBuf::from))
        .any(|place| is_writable(&place))
    {
        return;
    }
    if let Err(error) = set(path) {
        let path = path.display();
        tracing::warn!(%path, %error, "no directory takes temporary files; set TMPDIR");
    }
}

fn is_writable(directory: &Path) -> bool {
    directory.is_dir() && access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// Unlike an assignment to SQLite's variable, the pragma takes the lock of its readers.
fn set(path: &Path) -> rusqlite::Result<()> {
    let text = path
        .to_str()
        .ok_or_else(|| rusqlite::Error::InvalidPath(path.to_owned()))?;
    vfs::initialize()?;
    rusqlite::Connection::open_in_memory()?.pragma_update(
        None::<&str>,
        "temp_store_directory",
        text,
    )
}
