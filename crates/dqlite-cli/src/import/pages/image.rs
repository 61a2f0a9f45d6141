//! The pages of a file as nodes store them: 4096 bytes each, and UTF-8.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;

use dqlite_client::internal::platform;
use dqlite_store::PAGE_BYTES;
use rusqlite::Rows;

use super::{contents, utf8};
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::file::database::Database;
use crate::file::integrity::check_integrity;
use crate::file::partial::PartialDirectory;
use crate::file::reader::Reader as _;
use crate::file::space::Place;
use crate::file::write_back;

/// SQLite reads the pages in the open transaction, also from a write-ahead log.
const PAGES: &str = "SELECT data FROM sqlite_dbpage";
/// Nodes change the header of the first page.
const HEADER_BYTES: usize = 100;
/// The place of the two bytes in the header that tell how the database is written, and those of a
/// write-ahead log, which nodes expect.
const VERSIONS: Range<usize> = 18..20;
const WITH_LOG: [u8; 2] = [2, 2];
/// The place of the number of pages. Versions of SQLite before 3.7 did not maintain it.
const PAGE_COUNT: Range<usize> = 28..32;
const CHUNK_BYTES: usize = 256 << 10;

/// A database whose pages a node can take as they are.
pub(crate) struct Image<'s> {
    source: &'s Database,
    converted: Option<Converted>,
    pages: u32,
}

struct Converted {
    database: Database,
    is_compared: bool,
    file: File,
    _directory: PartialDirectory,
}

/// Whether a file is rewritten, and the expected size of the result.
enum Conversion {
    None,
    /// Its free pages would take memory or disk space on every node.
    Useful {
        bytes: u64,
    },
    /// Nodes cannot read its pages.
    Needed {
        bytes: u64,
    },
}

impl<'s> Image<'s> {
    /// Returns false if the linked SQLite cannot read pages. On macOS and Windows that is an option
    /// of the build.
    pub(crate) fn is_supported(mut source: &Database) -> bool {
        let used = source.integer("SELECT sqlite_compileoption_used('ENABLE_DBPAGE_VTAB')");
        !matches!(used, Ok(0))
    }

    /// Converts a source if necessary, in the directory that `place` creates. The source must be in
    /// a transaction, and is in one afterwards.
    pub(crate) fn of(
        source: &'s Database,
        place: Place<'_>,
        progress: &mut Progress,
    ) -> Result<Self> {
        let directory = match conversion(source)? {
            Conversion::None => None,
            // A disk that has the data only once has no room for this.
            Conversion::Useful { bytes } => place(bytes).ok(),
            Conversion::Needed { bytes } => Some(place(bytes)?),
        };
        let converted = directory.map(|directory| Converted::of(source, directory, progress));
        let converted = converted.transpose().context("cannot convert the file")?;

        let mut database = converted.as_ref().map_or(source, |new| &new.database);
        let pages = database.integer("PRAGMA page_count")?;
        Ok(Self {
            source,
            converted,
            pages: u32::try_from(pages).map_err(Failure::damaged)?,
        })
    }

    pub(super) fn database(&self) -> &Database {
        let converted = self.converted.as_ref();
        converted.map_or(self.source, |converted| &converted.database)
    }

    /// The temporary file that has the pages, open for writing, if the source was converted.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "only Linux creates a node")
    )]
    pub(crate) fn converted_file(&self) -> Option<&File> {
        self.converted.as_ref().map(|converted| &converted.file)
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.pages) * PAGE_BYTES as u64
    }

    /// Returns true if these are the pages of the source, or were compared with its rows.
    pub(super) fn equals_source(&self) -> bool {
        self.converted.as_ref().is_none_or(|new| new.is_compared)
    }

    /// Writes all pages, and reports the progress.
    #[expect(clippy::big_endian_bytes, reason = "the format of SQLite's header")]
    pub(crate) fn write_to(&self, to: &mut impl Write, progress: &mut Progress) -> io::Result<()> {
        let mut query = self.database().prepare(PAGES).map_err(io::Error::other)?;
        let mut pages = query.raw_query();
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        for number in 1..=self.pages {
            let page = next_page(&mut pages).map_err(io::Error::other)?;
            chunk.extend(page.ok_or(io::ErrorKind::UnexpectedEof)?);
            if number == 1 {
                chunk[VERSIONS].copy_from_slice(&WITH_LOG);
                chunk[PAGE_COUNT].copy_from_slice(&self.pages.to_be_bytes());
            }
            if chunk.len() >= CHUNK_BYTES || number == self.pages {
                to.write_all(&chunk)?;
                progress.add(chunk.len() as u64);
                chunk.clear();
            }
        }
        Ok(())
    }
}

/// Returns true if two databases have the same pages, apart from the header.
pub(super) fn have_same_pages(one: &Database, other: &Database) -> Result<bool> {
    let (mut ours, mut theirs) = (one.prepare(PAGES)?, other.prepare(PAGES)?);
    let (mut ours, mut theirs) = (ours.raw_query(), theirs.raw_query());
    let mut skipped = HEADER_BYTES;
    loop {
        match (next_page(&mut ours)?, next_page(&mut theirs)?) {
            (Some(ours), Some(theirs)) if ours.get(skipped..) == theirs.get(skipped..) => {}
            (ours, theirs) => return Ok(ours.is_none() && theirs.is_none()),
        }
        skipped = 0;
    }
}

fn conversion(mut source: &Database) -> Result<Conversion> {
    let pages = source.integer("PRAGMA page_count")?;
    let free_pages = source.integer("PRAGMA freelist_count")?;
    let page_bytes = source.integer("PRAGMA page_size")?;
    let bytes = u64::try_from((pages - free_pages) * page_bytes).unwrap_or(0);

    if !is_utf8(source)? || usize::try_from(page_bytes) != Ok(PAGE_BYTES) {
        Ok(Conversion::Needed { bytes })
    } else if free_pages * 4 > pages {
        Ok(Conversion::Useful { bytes })
    } else {
        Ok(Conversion::None)
    }
}

fn is_utf8(mut source: &Database) -> Result<bool> {
    Ok(source.texts("PRAGMA encoding")? == ["UTF-8"])
}

impl Converted {
    fn of(
        mut source: &Database,
        directory: PartialDirectory,
        progress: &mut Progress,
    ) -> Result<Self> {
        progress.begin("converting", Unit::Bytes, 0);
        let path = directory.path().join("database");
        // SQLite would create the file with the rights of the umask.
        let file = platform::create_private_file(&path)?;
        let version = source.integer("PRAGMA data_version")?;
        if is_utf8(source)? {
            vacuum(source, &path)?;
        } else {
            utf8::convert(source, &path)?;
        }
        write_back::confirm(&path)?;

        let database = Database::open(&path)?;
        database.execute("BEGIN")?;
        check_integrity(&database, "integrity_check", progress)?;
        // The program of the file may have committed between two of our transactions.
        let is_compared = source.integer("PRAGMA data_version")? == version;
        if is_compared {
            contents::compare(source, &database)?;
        }
        Ok(Self {
            database,
            is_compared,
            file,
            _directory: directory,
        })
    }
}

/// Unlike VACUUM, VACUUM INTO keeps hidden row ids. It cannot run in a transaction.
fn vacuum(source: &Database, path: &Path) -> Result<()> {
    source.execute(&format!(
        "COMMIT; PRAGMA page_size = {PAGE_BYTES}; PRAGMA synchronous = OFF"
    ))?;
    source.vacuum_into(path)?;
    Ok(source.execute("BEGIN; SELECT count(*) FROM sqlite_schema")?)
}

fn next_page<'r>(rows: &'r mut Rows<'_>) -> rusqlite::Result<Option<&'r [u8]>> {
    let row = rows.next()?;
    row.map(|row| Ok(row.get_ref(0)?.as_blob()?)).transpose()
}
