//! Text files, which are loaded into a temporary database first. So a bad row or a corrupt dump is
//! found before anything is sent, and the copy into the cluster is the same for all files.
//!
//! ```text
//! csv, json ─► rows ─► column_types, typed ─► table ─► verify: does it say the same?
//! ```

mod column_types;
mod csv;
mod decode;
mod dialect;
mod escapes;
mod json;
pub(crate) mod limits;
pub(crate) mod loaded;
mod marks;
pub(crate) mod options;
mod postgresql_text;
mod records;
pub(crate) mod rejected;
mod rows;
pub(crate) mod sql_dump;
mod table;
pub(crate) mod target;
mod typed;
mod verify;

use dqlite_client::internal::platform;

use self::csv::CsvFile;
use self::json::JsonFile;
use self::loaded::LoadedTable;
use self::options::{FileFormat, TextOptions};
use self::table::Loader;
use self::target::{ShownType, TargetColumn};
use crate::cli::failure::{Context as _, Result};
use crate::cli::progress::Progress;
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;
use crate::file::write_back;

/// A crash only costs the temporary file, so nothing is synced. The journal is a file, because it
/// can become as large as the database.
const TEMPORARY: &str = "PRAGMA journal_mode = DELETE; PRAGMA synchronous = OFF; \
                         PRAGMA cache_size = -8000; PRAGMA temp_store = FILE";

/// Loads a CSV or JSON file. `existing` has the columns of its table; none if that is new.
pub(crate) fn load_rows(
    input: &Input,
    format: FileFormat,
    options: &TextOptions,
    existing: &[TargetColumn],
    shown_types: &[ShownType],
    progress: &mut Progress,
) -> Result<(Database, LoadedTable)> {
    fill_temporary(|database| {
        let loader = Loader {
            database,
            input,
            name: options.table_name(input),
            existing,
            shown_types,
            options,
        };
        if format == FileFormat::Jsonl {
            let file = JsonFile::open(input, options, existing, progress)?;
            loader.load(&file, progress)
        } else {
            let file = CsvFile::open(input, format, options, existing, progress);
            loader.load(&file.context(input)?, progress)
        }
    })
}

/// Loads SQL text.
pub(crate) fn load_dump(
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<(Database, sql_dump::Loaded)> {
    fill_temporary(|database| sql_dump::load(database, input, options, progress))
}

/// Lets `fill` write a new database, and opens that for reading.
fn fill_temporary<T>(fill: impl FnOnce(&Database) -> Result<T>) -> Result<(Database, T)> {
    let directory = PartialDirectory::temporary()?;
    let path = directory.path().join("database");
    // SQLite would create the file with the rights of the umask.
    platform::create_private_file(&path)?;
    let database = Database::create(&path)?;
    database.execute(TEMPORARY)?;
    let filled = fill(&database)?;
    drop(database);
    write_back::confirm(&path)?;

    // The open file stays readable without its name.
    let database = Database::open(&path)?;
    database.execute("BEGIN; SELECT count(*) FROM sqlite_schema")?;
    Ok((database, filled))
}
