//! Finds out whether a backup is empty, so that retention can keep the good ones.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use lz4_flex::frame::FrameDecoder;

use super::retention::Fullness;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, ProgressMode};
use crate::file::database::Database;
use crate::file::input::{Content, Input};
use crate::file::integrity::NO_MODULE;
use crate::file::reader::Reader as _;
use crate::file::schema::quoted;
use crate::file::source::decompressed;

const HEADER_BYTES: usize = 100;
/// The places of two counts in the header.
const PAGES_AT: usize = 28;
const FREE_PAGES_AT: usize = 36;
/// An empty table or index takes one page. A file that uses more pages than this has rows, and is
/// not decompressed to prove it.
const MAX_PAGES_WITHOUT_ROWS: u32 = 10_000;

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
    let content = Input::of(path, path.to_owned(), None)?.content();
    if content == Content::Other {
        return Ok(Fullness::NoTables);
    }

    let is_compressed = content == Content::Lz4;
    if used_pages(path, is_compressed)? > MAX_PAGES_WITHOUT_ROWS {
        return Ok(Fullness::Rows);
    }

    let database = if is_compressed {
        decompressed(path, &mut Progress::new(ProgressMode::None))?
    } else {
        Database::open(path)?
    };
    fullness_of_database(&database)
}

fn used_pages(path: &Path, is_compressed: bool) -> io::Result<u32> {
    let (mut file, mut header) = (File::open(path)?, [0; HEADER_BYTES]);
    if is_compressed {
        FrameDecoder::new(file).read_exact(&mut header)?;
    } else {
        file.read_exact(&mut header)?;
    }

    #[expect(clippy::big_endian_bytes, reason = "SQLite's file format")]
    let count = |at: usize| u32::from_be_bytes(std::array::from_fn(|index| header[at + index]));
    Ok(count(PAGES_AT).saturating_sub(count(FREE_PAGES_AT)))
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
