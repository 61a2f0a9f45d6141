//! Finds out whether a backup is empty, so that retention can keep the good ones.

use std::path::Path;

use dqlite_store::PAGE_BYTES;

use super::retention::Fullness;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, ProgressMode};
use crate::file::database::Database;
use crate::file::header::Size;
use crate::file::input::{Content, Input};
use crate::file::integrity::NO_MODULE;
use crate::file::reader::Reader as _;
use crate::file::schema::quoted;
use crate::file::source::decompressed;
use crate::file::space;

/// An empty table or index takes one page. A file that uses more pages than this has rows, and is
/// not decompressed to prove it.
const MAX_PAGES_WITHOUT_ROWS: u64 = 10_000;

/// The shadow tables of a full-text index have rows even if the index is empty.
const TABLES: &str = "SELECT name FROM pragma_table_list WHERE schema = 'main' \
     AND type IN ('table', 'virtual') AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

/// A deployment fills these tables in a database that has lost everything, so their rows prove no
/// data. Each entry is the beginning of a name.
const BOOKKEEPING: [&str; 13] = [
    "_dqlite_",
    "django_migrations",
    "django_content_type",
    "django_site",
    "auth_permission",
    "alembic_version",
    "_sqlx_migrations",
    "refinery_schema_history",
    "__drizzle_migrations",
    "_prisma_migrations",
    "knex_migrations",
    "kysely_migration",
    "payload_migrations",
];

/// Looks into a backup, which may be compressed.
pub(crate) fn fullness_of(path: &Path) -> Result<Fullness> {
    let input = Input::of(path, path.to_owned(), None)?;
    if input.content() == Content::Other {
        return Ok(Fullness::NoTables);
    }

    if Size::of(&input).used_bytes > MAX_PAGES_WITHOUT_ROWS * PAGE_BYTES as u64 {
        return Ok(Fullness::Rows);
    }

    let database = if input.content() == Content::Lz4 {
        let progress = &mut Progress::new(ProgressMode::None);
        decompressed(&input, &space::temporary, progress)?.0
    } else {
        Database::open(path)?
    };
    fullness_of_database(&database)
}

fn fullness_of_database(mut database: &Database) -> Result<Fullness> {
    if database.integer("SELECT count(*) FROM sqlite_schema")? == 0 {
        return Ok(Fullness::NoTables);
    }

    for table in database.texts(TABLES)? {
        if BOOKKEEPING.iter().any(|start| table.starts_with(start)) {
            continue;
        }

        let sql = format!("SELECT EXISTS (SELECT 1 FROM {})", quoted(&table));
        match database.integer(&sql) {
            Ok(0) => {}
            // Only the nodes can read this table. An extension keeps its rows in ordinary tables,
            // which have their own turn.
            Err(failure) if failure.message.contains(NO_MODULE) => {}
            Err(failure) if failure.status == ExitStatus::Damaged => return Err(failure),
            // A table may have rows although it needs a collation of the application.
            Ok(_) | Err(_) => return Ok(Fullness::Rows),
        }
    }
    Ok(Fullness::NoRows)
}
