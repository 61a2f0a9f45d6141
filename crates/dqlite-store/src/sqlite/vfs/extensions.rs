//! Loads the SQLite extensions of the process into each connection.
//!
//! An extension gets SQLite's functions as a table, so the executable need not export them.

use std::ffi::c_int;
use std::path::PathBuf;
use std::ptr;
use std::sync::{Mutex, OnceLock};

use rusqlite::{Connection, ffi};

use super::check;

/// The libraries, and a connection that keeps them in memory. So a file that is replaced or removed
/// later changes nothing.
static EXTENSIONS: OnceLock<(Vec<PathBuf>, Mutex<Connection>)> = OnceLock::new();

/// Loads these libraries now, and into every later connection of the process. Only the first
/// successful call has an effect. The error has the index of the library that has failed.
///
/// Their code runs with all rights of the process. Only the operator may name them.
pub fn load_extensions(paths: &[PathBuf]) -> Result<(), (usize, rusqlite::Error)> {
    if paths.is_empty() {
        return Ok(());
    }

    let connection = super::open("extensions", false).map_err(|error| (0, error))?;
    load(&connection, paths)?;
    EXTENSIONS.get_or_init(|| (paths.to_vec(), Mutex::new(connection)));
    Ok(())
}

/// The file names of the loaded libraries without their endings, sorted.
pub fn extension_names() -> Vec<String> {
    let stems = paths().iter().filter_map(|path| path.file_stem());
    let mut names: Vec<String> = stems.map(|stem| stem.to_string_lossy().into()).collect();
    names.sort();
    names
}

pub(crate) fn are_loaded() -> bool {
    !paths().is_empty()
}

/// Loads the extensions of the process into a new connection.
pub(super) fn add_to(connection: &Connection) -> rusqlite::Result<()> {
    load(connection, paths()).map_err(|(_, error)| error)
}

fn paths() -> &'static [PathBuf] {
    EXTENSIONS.get().map_or(&[], |(paths, _)| paths)
}

fn load(connection: &Connection, paths: &[PathBuf]) -> Result<(), (usize, rusqlite::Error)> {
    let load_one = |path: &PathBuf| {
        // SAFETY: the connection is open, and the option gets the arguments that it takes. Unlike
        // `sqlite3_enable_load_extension`, it leaves the SQL function `load_extension` disabled.
        // The operator vouches for the library, as for the executable.
        unsafe {
            check(ffi::sqlite3_db_config(
                connection.handle(),
                ffi::SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION,
                1 as c_int,
                ptr::null_mut::<c_int>(),
            ))?;
            connection.load_extension(path, None::<&str>)
        }
    };

    for (index, path) in paths.iter().enumerate() {
        load_one(path).map_err(|error| (index, error))?;
    }
    Ok(())
}
