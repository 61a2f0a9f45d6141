//! Text files, which are loaded into a temporary database first. So a bad row or a corrupt dump is
//! found before anything is sent, and the copy into the cluster is the same for all files.
//!
//! ```text
//! csv, json ─► rows ─► column_types ─► table ─► verify: does it say the same?
//! ```

mod column_types;
mod csv;
mod decode;
mod dialect;
mod escapes;
mod json;
pub(crate) mod loaded;
mod numbers;
pub(crate) mod options;
mod records;
pub(crate) mod rejected;
mod rows;
mod sql_dump;
mod table;
pub(crate) mod target;
mod verify;

use self::csv::CsvFile;
use self::json::JsonFile;
use self::loaded::LoadedTable;
use self::options::{FileFormat, TextOptions};
use self::table::Loader;
use self::target::TargetColumn;
use crate::cli::failure::{Context as _, Result};
use crate::cli::progress::Progress;
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;

/// A crash only costs the temporary file, so nothing is synced. The journal is a file, because it
/// can become as large as the database.
const TEMPORARY: &str = "PRAGMA journal_mode = DELETE; PRAGMA synchronous = OFF; \
                         PRAGMA cache_size = -8000; PRAGMA temp_store = FILE";

/// Loads a file. A table file also returns what it was loaded as.
pub(crate) fn load(
    input: &Input,
    format: FileFormat,
    options: &TextOptions,
    columns_of: impl FnOnce(&str) -> Result<Vec<TargetColumn>>,
    progress: &mut Progress,
) -> Result<(Database, Option<LoadedTable>)> {
    let directory = PartialDirectory::temporary()?;
    let path = directory.path().join("database");
    let database = Database::create(&path)?;
    database.execute(TEMPORARY)?;
    let loaded = if format == FileFormat::Sql {
        sql_dump::load(&database, input, options, progress)?;
        None
    } else {
        let name = options.table_name(input);
        let existing = columns_of(&name)?;
        let loader = Loader {
            database: &database,
            input,
            name,
            existing: &existing,
            options,
        };
        Some(if format == FileFormat::Jsonl {
            loader.load(
                &JsonFile::open(input, options, &existing, progress)?,
                progress,
            )?
        } else {
            let file = CsvFile::open(input, format, options, &existing, progress);
            let file = file.context(input)?;
            loader.load(&file, progress)?
        })
    };
    drop(database);
    // The open file stays readable without its name.
    let database = Database::open(&path)?;
    database.execute("SELECT count(*) FROM sqlite_schema")?;
    Ok((database, loaded))
}
