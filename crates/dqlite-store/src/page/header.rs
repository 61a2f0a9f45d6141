//! The header in the first page of a database, as it is stored and as SQLite sees it.
//!
//! Upstream runs SQLite in WAL mode, so the stored header says WAL, and its change counter means
//! nothing. Our connections see a file with a rollback journal. There SQLite keeps its page cache
//! for as long as the change counter stays the same.
//!
//! The fields are described in <https://sqlite.org/fileformat2.html#the_database_header>.

#![expect(clippy::big_endian_bytes, reason = "SQLite's file format")]

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use super::pool::{PAGE_BYTES, Page, new_page};

type Bytes = [u8; PAGE_BYTES];

const MAGIC: &[u8; 16] = b"SQLite format 3\0";
const PAGE_SIZE: Range<usize> = 16..18;
const FILE_FORMAT: Range<usize> = 18..20;
const PAYLOAD_FRACTIONS: Range<usize> = 21..24;
const CHANGE_COUNTER: usize = 24;
const PAGE_COUNT: usize = 28;
const SCHEMA_VERSION: usize = 40;
const TEXT_ENCODING: usize = 56;
/// SQLite believes the page count only if this field equals the change counter.
const VERSION_VALID_FOR: usize = 92;
const SQLITE_VERSION: usize = 96;
const SCHEMA_TABLE: Range<usize> = 100..108;

const FORMAT_JOURNAL: u8 = 1;
const FORMAT_WAL: u8 = 2;
const OUR_PAGE_SIZE: [u8; 2] = 4096_u16.to_be_bytes();
/// The header of a table's leaf without cells.
const EMPTY_TABLE: [u8; 8] = [0x0d, 0, 0, 0, 0, OUR_PAGE_SIZE[0], OUR_PAGE_SIZE[1], 0];

/// Stands in for a first page that cannot be read. It declares a schema, so that nobody takes its
/// database for an empty one. Only its address tells it from a real page.
static LOST: LazyLock<Page> = LazyLock::new(|| {
    let mut page = blank();
    Arc::make_mut(&mut page)[SCHEMA_TABLE.start] = 0;
    page
});

/// Like [`LOST`], after an error of the system. The page may be intact on the disk.
static UNREAD: LazyLock<Page> = LazyLock::new(|| {
    let mut page = lost();
    // `LOST` shares the page, so this makes a copy, which has an address of its own.
    Arc::make_mut(&mut page);
    page
});

/// The stand-in for a lost first page. It is never shown to SQLite, stored or replicated.
pub(crate) fn lost() -> Page {
    Page::clone(&LOST)
}

/// The stand-in for a first page that a read error has hidden. It counts as lost, too.
pub(crate) fn unread() -> Page {
    Page::clone(&UNREAD)
}

pub(crate) fn is_lost(page: &Page) -> bool {
    Arc::ptr_eq(page, &LOST) || is_unread(page)
}

pub(crate) fn is_unread(page: &Page) -> bool {
    Arc::ptr_eq(page, &UNREAD)
}

/// The only page of a database that was never written. Each upstream node creates it by itself.
pub(crate) fn blank() -> Page {
    let mut page = [0; PAGE_BYTES];
    page[..MAGIC.len()].copy_from_slice(MAGIC);
    page[PAGE_SIZE].copy_from_slice(&OUR_PAGE_SIZE);
    page[PAYLOAD_FRACTIONS].copy_from_slice(&[64, 32, 32]);
    page[SCHEMA_TABLE].copy_from_slice(&EMPTY_TABLE);

    set_field(&mut page, PAGE_COUNT, 1);
    set_field(
        &mut page,
        SQLITE_VERSION,
        rusqlite::version_number().cast_unsigned(),
    );
    stamp(&mut page, FORMAT_WAL, 1);
    new_page(&page)
}

/// A blank first page that declares this size. With 0, it deletes the database.
pub(crate) fn blank_of(page_count: u32) -> Page {
    let mut page = blank();
    let bytes = Arc::make_mut(&mut page).as_mut_slice();
    set_field(bytes, PAGE_COUNT, page_count);
    page
}

/// Checks the first page of a file with this many pages.
pub(crate) fn check_file(first: &Bytes, pages: u32) -> Result<(), &'static str> {
    if !first.starts_with(MAGIC) {
        return Err("the file is not a SQLite database");
    }
    if !has_our_page_size(first) {
        return Err("the page size of the file is not 4096");
    }
    if field(first, TEXT_ENCODING) > 1 {
        return Err("the encoding of the file is not UTF-8");
    }

    // Old versions of SQLite leave the size in the header as it is, or at 0.
    let declared_pages = page_count(first);
    let knows_size =
        declared_pages != 0 && change_counter(first) == field(first, VERSION_VALID_FOR);
    if knows_size && declared_pages != pages {
        return Err("the file has another size than its header says");
    }
    Ok(())
}

/// The first page of a file that replaces a database. Its schema version is new to all connections.
pub(crate) fn replacing(first: &Bytes, page_count: u32, before: &Bytes) -> Page {
    let mut page = stored(first, before);
    let bytes = Arc::make_mut(&mut page).as_mut_slice();

    // If both files had the version 7, a connection would keep its schema of the old file.
    let version = field(first, SCHEMA_VERSION).max(field(before, SCHEMA_VERSION));
    set_field(bytes, SCHEMA_VERSION, version.wrapping_add(1));
    set_field(bytes, PAGE_COUNT, page_count);
    page
}

/// Returns true if `sqlite_schema` has a row.
pub(crate) fn has_schema(first: &Bytes) -> bool {
    let table_header = &first[SCHEMA_TABLE];
    let is_leaf = table_header[0] == EMPTY_TABLE[0];
    let has_cells = table_header[3..5] != [0, 0];
    !is_leaf || has_cells
}

/// Returns true if one schema version stands for two schemas, as after a database was created anew.
pub(crate) fn reuses_schema_version(one: &Bytes, other: &Bytes) -> bool {
    field(one, SCHEMA_VERSION) == field(other, SCHEMA_VERSION)
        && one[SCHEMA_TABLE.start..] != other[SCHEMA_TABLE.start..]
}

/// The size of the database in pages. Upstream writes 0 to delete a database.
pub(crate) fn page_count(first: &Bytes) -> u32 {
    field(first, PAGE_COUNT)
}

pub(crate) fn schema_version(first: &Bytes) -> u32 {
    field(first, SCHEMA_VERSION)
}

pub(crate) fn change_counter(first: &Bytes) -> u32 {
    field(first, CHANGE_COUNTER)
}

pub(crate) fn has_our_page_size(first: &Bytes) -> bool {
    first[PAGE_SIZE] == OUR_PAGE_SIZE
}

/// Changes a copy of the first page, from `offset` on, into what SQLite sees.
pub(crate) fn show(stored: &Bytes, change_counter: u32, offset: usize, copy: &mut [u8]) {
    let mut header = [0; SCHEMA_TABLE.start];
    header.copy_from_slice(&stored[..SCHEMA_TABLE.start]);
    stamp(&mut header, FORMAT_JOURNAL, change_counter);

    // The copy may begin after the header, or end within it.
    let shown = header.get(offset..).unwrap_or_default();
    let bytes = shown.len().min(copy.len());
    copy[..bytes].copy_from_slice(&shown[..bytes]);
}

/// The first page as it is stored. The result equals `before` if SQLite has only counted a change.
pub(crate) fn stored(written: &Bytes, before: &Bytes) -> Page {
    let mut page = new_page(written);
    let bytes = Arc::make_mut(&mut page).as_mut_slice();
    stamp(bytes, FORMAT_WAL, change_counter(before));
    page
}

/// Returns true if two first pages differ only in the size of the file and its free pages.
pub(crate) fn is_same_content(one: &Bytes, other: &Bytes) -> bool {
    content(one) == content(other)
}

/// The parts of a first page that [`is_same_content`] compares.
pub(crate) fn content(page: &Bytes) -> [&[u8]; 3] {
    [
        &page[..CHANGE_COUNTER],
        &page[SCHEMA_VERSION..VERSION_VALID_FOR],
        &page[SCHEMA_TABLE.start..],
    ]
}

/// Reads a number of SQLite's file format.
pub(crate) fn field(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes(std::array::from_fn(|index| bytes[offset + index]))
}

fn set_field(page: &mut [u8], offset: usize, value: u32) {
    page[offset..offset + 4].copy_from_slice(&value.to_be_bytes());
}

/// Sets the fields in which the stored header differs from the one that SQLite sees.
fn stamp(page: &mut [u8], format: u8, change_counter: u32) {
    page[FILE_FORMAT].fill(format);
    set_field(page, CHANGE_COUNTER, change_counter);
    set_field(page, VERSION_VALID_FOR, change_counter);
}
