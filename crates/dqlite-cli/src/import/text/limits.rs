//! The limits of text files. A reader holds one row or statement in memory, and no more.

/// SQLite's limit for a table.
pub(super) const MAX_COLUMNS: usize = 2000;

/// A JSON object or an SQL statement. A node takes rows of 128 MiB, and a dump writes their blobs
/// with two digits for each byte.
pub(super) const MAX_ITEM_BYTES: usize = 256 << 20;

/// The keys of a JSON file together. They become one statement, which a node limits to this size.
pub(super) const MAX_KEYS_BYTES: usize = 4 << 20;

/// The values of one row with separators.
pub(super) const MAX_RECORD_BYTES: usize = 64 << 20;

/// The fields of one row with separators. Spreadsheets write empty ones beyond the last column.
pub(super) const MAX_FIELDS: usize = 1_000_000;

/// The text that is examined for separator and header.
pub(super) const SAMPLE_BYTES: usize = 256 << 10;
