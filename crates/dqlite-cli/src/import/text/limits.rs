//! The limits of text files. A reader holds one row or statement in memory, and no more.

use std::fmt;

/// SQLite's limit for a table.
pub(crate) const MAX_COLUMNS: usize = 2000;

/// A JSON object or an SQL statement. A node takes rows of 128 MiB, and a dump writes their blobs
/// with two digits for each byte.
const MAX_ITEM_BYTES: usize = 256 << 20;

/// The keys of a JSON file together. They become one statement, which a node limits to this size.
pub(super) const MAX_KEYS_BYTES: usize = 4 << 20;

/// The values of one row with separators.
pub(super) const MAX_RECORD_BYTES: usize = 64 << 20;

/// The fields of one row with separators. Spreadsheets write empty ones beyond the last column.
pub(super) const MAX_FIELDS: usize = 1_000_000;

/// The text that is examined for separator and header.
pub(super) const SAMPLE_BYTES: usize = 256 << 10;

/// The size of a JSON object or an SQL statement that this machine can import.
#[derive(Clone, Copy)]
pub(super) struct ItemLimit {
    pub(super) bytes: usize,
}

impl ItemLimit {
    pub(super) fn find() -> Self {
        Self::of(memory_bytes())
    }

    /// An import holds up to six copies of an item.
    fn of(memory_bytes: Option<usize>) -> Self {
        let share = memory_bytes.map_or(usize::MAX, |bytes| bytes / 8);
        Self {
            bytes: share.min(MAX_ITEM_BYTES),
        }
    }
}

impl fmt::Display for ItemLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the limit of {} MiB", self.bytes >> 20)?;
        if self.bytes < MAX_ITEM_BYTES {
            f.write_str(", an eighth of the memory")?;
        }
        Ok(())
    }
}

/// What SQLite may allocate for a dump. A compiled statement can be many times as large as its
/// text, so [`ItemLimit`] does not bound that.
pub(super) fn max_heap_bytes() -> Option<usize> {
    memory_bytes().map(|bytes| bytes / 2)
}

#[cfg(target_os = "linux")]
fn memory_bytes() -> Option<usize> {
    usize::try_from(dqlite_node::available_memory()?).ok()
}

/// Only Linux has control groups, which kill a process without a message.
#[cfg(not(target_os = "linux"))]
const fn memory_bytes() -> Option<usize> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_of_an_item_follows_the_memory() {
        let limit = |memory| ItemLimit::of(memory).to_string();
        let small = "the limit of 64 MiB, an eighth of the memory";
        assert_eq!(limit(Some(512 << 20)), small);
        assert_eq!(limit(Some(3 << 30)), "the limit of 256 MiB");
        assert_eq!(limit(None), "the limit of 256 MiB");
    }
}
