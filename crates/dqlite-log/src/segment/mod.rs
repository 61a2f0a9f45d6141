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
//!
//! For example, the data of a batch touches nine sectors, and the mark says that three have only
//! zeros. The loader finds a wrong checksum, and counts:
//!
//! | sectors of zeros | cause | result |
//! |---|---|---|
//! | four or more | a sector has never reached the disk | torn: the batch is dropped |
//! | three or fewer | bytes have changed after the sync | damaged: the loader reports it |

mod reader;
mod window;

use std::io::{self, Write as _};
use std::ops::Range;

pub(crate) use self::reader::{Segment, Tail};
use crate::block_writer::{BlockWriter, create_atomically};
use crate::directory::{Directory, File, SECTOR_BYTES};
use crate::encoding::{FORMAT, WORD, checksum, is_zero, put_words, to_usize};
use crate::entry::{self, Entry};
use crate::names::SegmentName;

/// The checksums and the number of entries.
pub(crate) const BATCH_START_BYTES: usize = 2 * WORD;
/// Libdqlite loads no batch with more entries.
const MAX_BATCH_ENTRIES: usize = 1 << 18;

/// Where the checksums and the mark are in a batch.
const HEADER_CHECKSUM: Range<usize> = 0..4;
const DATA_CHECKSUM: Range<usize> = 4..8;
const MARK: Range<usize> = 25..28;
/// The mark keeps only the three low bytes of its sum.
const MARK_MODULUS: usize = 1 << 24;

/// The size of a batch with these entries.
pub(crate) fn batch_bytes(entries: &[Entry<&[u8]>]) -> u64 {
    let data_bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
    (header_bytes(entries.len()) + data_bytes) as u64
}

/// Writes the first word of a segment.
pub(crate) fn write_format(output: &mut BlockWriter) -> io::Result<()> {
    assert_eq!(output.position(), 0, "a segment begins with its format");
    output.write_all(&FORMAT.to_le_bytes())
}

/// Writes the entries as one batch. The caller flushes and syncs.
pub(crate) fn write_batch(output: &mut BlockWriter, entries: &[Entry<&[u8]>]) -> io::Result<()> {
    let offset = to_usize(output.position());
    assert!(
        (1..=MAX_BATCH_ENTRIES).contains(&entries.len()),
        "no loader accepts a batch of {} entries",
        entries.len()
    );
    assert!(
        offset >= WORD && offset.is_multiple_of(WORD),
        "no loader finds a batch at byte {offset}"
    );
    let data = || entries.iter().map(|entry| entry.data);

    // The first word is a placeholder for the checksums.
    let mut header = Vec::with_capacity(header_bytes(entries.len()));
    put_words(&mut header, &[0, entries.len() as u64]);
    for entry in entries {
        entry.put_header(&mut header);
    }

    // The mark precedes the checksums, because the checksum of the header covers it.
    let mark = count_zero_sectors(offset + header.len(), data()) + offset / WORD;
    header[MARK].copy_from_slice(&mark.to_le_bytes()[..MARK.len()]);

    let header_checksum = checksum([&header[WORD..]]);
    let data_checksum = checksum(data());
    header[HEADER_CHECKSUM].copy_from_slice(&header_checksum.to_le_bytes());
    header[DATA_CHECKSUM].copy_from_slice(&data_checksum.to_le_bytes());

    output.write_all(&header)?;
    for entry in entries {
        output.write_all(entry.data)?;
    }
    Ok(())
}

/// Creates a durable closed segment whose first entry has this index.
pub(crate) fn create_closed(
    directory: &dyn Directory,
    first_index: u64,
    entries: &[Entry],
) -> io::Result<()> {
    assert!(first_index > 0, "the log begins with entry 1");
    assert!(!entries.is_empty(), "a closed segment has entries");

    let last_index = first_index + entries.len() as u64 - 1;
    let name = SegmentName::Closed(first_index, last_index);

    create_atomically(directory, &name.to_string(), |output| {
        write_format(output)?;
        // A segment can have more entries than a batch may have, so each gets its own batch.
        for entry in entries {
            write_batch(output, &[entry.borrowed()])?;
        }
        Ok(())
    })
}

/// Closes an open segment whose first `valid_bytes` hold the entries with these indexes. A segment
/// without entries is removed. The caller syncs the directory.
pub(crate) fn close(
    directory: &dyn Directory,
    name: SegmentName,
    file: &dyn File,
    entries: Range<u64>,
    valid_bytes: u64,
) -> io::Result<()> {
    match name {
        SegmentName::Open(first) => assert_eq!(first, entries.start, "{name} gets other indexes"),
        SegmentName::UpstreamOpen(_) => {}
        SegmentName::Closed(..) => unreachable!("{name} is closed twice"),
    }

    if entries.is_empty() {
        return directory.remove(&name.to_string());
    }

    // The new size is durable before the new name exists. Otherwise a crash could leave `5-9` with
    // the zeros or the torn batch of `open-05` at its end. In a closed segment, those are damage.
    file.truncate(valid_bytes)?;
    file.sync()?;

    let closed = SegmentName::Closed(entries.start, entries.end - 1);
    directory.rename(&name.to_string(), &closed.to_string())
}

/// The bytes before the data, in a batch with this many entries.
const fn header_bytes(entries: usize) -> usize {
    BATCH_START_BYTES + entries * entry::HEADER_BYTES
}

/// Counts the sectors in which the data, beginning at this offset of the file, has only zeros.
fn count_zero_sectors<'a>(start: usize, data: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut offset = start;
    let mut nonzero_sectors = 0;
    // Several entries can share a sector, which counts only once.
    let mut last_counted = None;

    for mut rest in data {
        while !rest.is_empty() {
            let sector = offset / SECTOR_BYTES;
            let (piece, after) = rest.split_at(rest.len().min(rest_of_sector(offset)));

            if last_counted != Some(sector) && !is_zero(piece) {
                nonzero_sectors += 1;
                last_counted = Some(sector);
            }

            offset += piece.len();
            rest = after;
        }
    }

    count_sectors(&(start..offset)) - nonzero_sectors
}

/// The number of sectors that these bytes of a file touch.
const fn count_sectors(bytes: &Range<usize>) -> usize {
    bytes.end.div_ceil(SECTOR_BYTES) - bytes.start / SECTOR_BYTES
}

/// The number of bytes from this offset to the end of its sector.
const fn rest_of_sector(offset: usize) -> usize {
    SECTOR_BYTES - offset % SECTOR_BYTES
}
