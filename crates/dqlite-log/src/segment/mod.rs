//! The format of a segment of the log.
//!
//! ```text
//! segment   u64 format 1, batches; then zeros, while the segment is open
//! batch     u32 checksum of the header, u32 checksum of the data, header, data of all entries
//! header    u64 n, the headers of n entries
//! ```
//!
//! Each write is one batch, and is synced before the next begins. So a crash can tear only the last
//! batch, and the sectors that it loses read as zeros. But pages have sectors of zeros too. To tell
//! a torn batch from a damaged one, the three unused bytes of its first entry hold a *mark*: the
//! number of its sectors whose data is all zeros, plus its offset in words. The offset keeps a copy
//! of a batch within a user's blob from passing for a batch of the log.

mod reader;
mod window;

use std::io::{self, Write as _};
use std::ops::Range;

pub(crate) use self::reader::{Ending, Segment};
use crate::block_writer::{BlockWriter, create_atomically};
use crate::directory::{Directory, File, SECTOR_BYTES};
use crate::encoding::{FORMAT, WORD, checksum, is_zero, put_words, to_usize};
use crate::entry::{self, Entry};
use crate::names::SegmentName;

/// The checksums and the number of entries.
pub(crate) const BATCH_START_BYTES: usize = 2 * WORD;
/// Libdqlite loads no batch with more entries.
const MAX_BATCH_ENTRIES: usize = 1 << 18;
/// Where the mark is in a batch.
const MARK: Range<usize> = 25..28;
const MARK_MODULUS: usize = 1 << 24;

/// The size of a batch with these entries.
pub(crate) fn batch_bytes(entries: &[Entry<&[u8]>]) -> u64 {
    let sizes = entries.iter().map(|it| entry::HEADER_BYTES + it.data.len());
    (BATCH_START_BYTES + sizes.sum::<usize>()) as u64
}

pub(crate) fn write_format(output: &mut BlockWriter) -> io::Result<()> {
    output.write_all(&FORMAT.to_le_bytes())
}

pub(crate) fn write_batch(output: &mut BlockWriter, entries: &[Entry<&[u8]>]) -> io::Result<()> {
    assert!((1..=MAX_BATCH_ENTRIES).contains(&entries.len()));
    let (offset, mut data) = (
        to_usize(output.position()),
        entries.iter().map(|it| it.data),
    );
    let mut header = Vec::with_capacity(BATCH_START_BYTES + entries.len() * entry::HEADER_BYTES);
    put_words(&mut header, &[0, entries.len() as u64]);
    for entry in entries {
        entry.put_header(&mut header);
    }
    let mark = zero_sectors(offset + header.len(), data.clone()) + offset / WORD;
    header[MARK].copy_from_slice(&mark.to_le_bytes()[..MARK.len()]);
    let sums = [checksum([&header[WORD..]]), checksum(data.clone())];
    header[..WORD].copy_from_slice(sums.map(u32::to_le_bytes).as_flattened());
    output.write_all(&header)?;
    data.try_for_each(|it| output.write_all(it))
}

/// Creates a durable closed segment whose first entry has this index.
pub(crate) fn create_closed(
    directory: &dyn Directory,
    first: u64,
    entries: &[Entry],
) -> io::Result<()> {
    assert!(first > 0 && !entries.is_empty());
    let name = SegmentName::Closed(first, first + entries.len() as u64 - 1);
    create_atomically(directory, &name.to_string(), |output| {
        write_format(output)?;
        entries
            .iter()
            .try_for_each(|it| write_batch(output, &[it.borrowed()]))
    })
}

/// Closes an open segment whose first `bytes` hold these entries. The caller syncs the directory.
pub(crate) fn close(
    directory: &dyn Directory,
    name: SegmentName,
    file: &dyn File,
    entries: Range<u64>,
    bytes: u64,
) -> io::Result<()> {
    if entries.is_empty() {
        return directory.remove(&name.to_string());
    }
    file.truncate(bytes)?;
    file.sync()?;
    let closed = SegmentName::Closed(entries.start, entries.end - 1);
    directory.rename(&name.to_string(), &closed.to_string())
}

/// Counts the sectors in which the data, beginning at this offset of the file, has only zeros.
fn zero_sectors<'a>(start: usize, data: impl Iterator<Item = &'a [u8]>) -> usize {
    let (mut offset, mut used, mut last_used) = (start, 0, None);
    for mut rest in data {
        while !rest.is_empty() {
            let sector = Some(offset / SECTOR_BYTES);
            let (piece, after) =
                rest.split_at(rest.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
            if sector != last_used && !is_zero(piece) {
                (used, last_used) = (used + 1, sector);
            }
            (offset, rest) = (offset + piece.len(), after);
        }
    }
    sectors(&(start..offset)) - used
}

/// The number of sectors that these bytes of a file touch.
const fn sectors(bytes: &Range<usize>) -> usize {
    bytes.end.div_ceil(SECTOR_BYTES) - bytes.start / SECTOR_BYTES
}
