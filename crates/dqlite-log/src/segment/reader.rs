//! Reads one segment, and tells a torn write from damage.
//!
//! The node has never acknowledged a torn write, so the loader drops it. Damage lies in entries
//! that a quorum may count on, so the loader must report it. With a bad batch after entry 6:
//!
//! | file | the bad batch | tail |
//! |---|---|---|
//! | `5-9` | is anything: the file was synced before it got its name | damaged |
//! | `open-05` | is only zeros, up to the end of the file | clean |
//! | `open-05` | precedes another batch, so it was synced | damaged |
//! | `open-05` | is the last, and lacks a sector | torn |
//! | `open-05` | is the last, and has all its sectors | damaged |
//! | `open-1` | is the last; libdqlite writes no mark that could tell | torn |

use std::io;
use std::ops::Range;

use super::window::Window;
use super::{
    BATCH_START_BYTES, HEADER_CHECKSUM, MARK, MARK_MODULUS, MAX_BATCH_ENTRIES, count_sectors,
    count_zero_sectors, header_bytes, rest_of_sector,
};
use crate::directory::{Directory, SECTOR_BYTES};
use crate::encoding::{FORMAT, WORD, checksum, is_zero, take_words, to_usize};
use crate::entry::{self, Entry, EntryHeader};
use crate::names::SegmentName;

/// The readable entries of a segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    /// The entries before the first bad batch.
    pub(crate) entries: Vec<Entry>,
    /// The offset at which those entries end.
    pub(crate) valid_bytes: u64,
    pub(crate) tail: Tail,
    /// In a damaged closed segment: the entries after the last bad batch.
    pub(crate) entries_after_damage: Vec<Entry>,
}

/// What follows the readable entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Nothing, or the zeros of an open segment.
    Clean,
    /// A write that a crash has interrupted. The node has never acknowledged the write.
    Torn(String),
    /// Bytes that have changed after they were synced.
    Damaged(String),
}

/// The header of a batch, with a correct checksum.
struct BatchHeader {
    entries: Vec<EntryHeader>,
    /// Where the data is in the file. It may lie past the end of the file.
    data: Range<usize>,
    data_checksum: u32,
    /// The sectors of zeros by the mark. Libdqlite writes no mark.
    zero_sectors: usize,
}

/// A batch that cannot be used.
struct BadBatch {
    what: String,
    /// The first offset at which another batch can begin.
    next_offset: usize,
    /// True if the batch has zeros where the mark or the format says that it had other bytes.
    lacks_sector: bool,
}

impl Segment {
    /// Reads a file with any content. Fails only if the disk does.
    pub(crate) fn read(directory: &dyn Directory, name: SegmentName) -> io::Result<Self> {
        let window = Window::new(directory.open(&name.to_string())?)?;
        let mut reader = Reader { name, window };

        let mut entries = Vec::new();
        let (end, first_bad) = match reader.check_format()? {
            None => reader.read_batches(WORD, &mut entries)?,
            Some(bad) => (0, Some(bad)),
        };

        let mut entries_after_damage = Vec::new();
        let tail = match first_bad {
            None => Tail::Clean,
            Some(bad) if name.is_open() => reader.judge_open_tail(end, bad)?,
            Some(bad) => {
                // Only a closed segment has its last index in its name. So only there can the
                // entries after the damage get their indexes.
                entries_after_damage = reader.read_last_batches(bad.next_offset)?;
                Tail::Damaged(bad.what)
            }
        };

        let mut segment = Self {
            name,
            entries,
            valid_bytes: end as u64,
            tail,
            entries_after_damage,
        };
        segment.compare_with_name();
        Ok(segment)
    }

    /// Marks the segment as damaged if its name is impossible, or has another number of entries.
    fn compare_with_name(&mut self) {
        let expected = match self.name {
            // No entry has the index 0.
            SegmentName::Closed(0, _) | SegmentName::Open(0) => 0,
            SegmentName::Closed(first, last) => (last + 1).saturating_sub(first),
            SegmentName::Open(_) | SegmentName::UpstreamOpen(_) => return,
        };
        let found = (self.entries.len() + self.entries_after_damage.len()) as u64;

        // `5-9` has six entries. The name is wrong, so the index of each entry is unknown.
        if found > expected || expected == 0 {
            self.tail = Tail::Damaged(format!("{found} entries do not fit the name"));
            self.entries = Vec::new();
            self.entries_after_damage = Vec::new();
            return;
        }

        // `5-9` has four entries. The file was cut between two batches, so all checksums are right.
        if found < expected && self.tail == Tail::Clean {
            self.tail = Tail::Damaged(format!(
                "{found} of {expected} entries, cut off at byte {}",
                self.valid_bytes
            ));
        }
    }
}

struct Reader {
    name: SegmentName,
    window: Window,
}

impl Reader {
    /// Treats a wrong first word as a bad batch at offset 0.
    fn check_format(&mut self) -> io::Result<Option<BadBatch>> {
        let what = match take_words(&mut self.window.get(0, WORD)?) {
            Some([FORMAT]) => return Ok(None),
            Some([format]) => format!("format {format} at byte 0, not {FORMAT}"),
            None => self.describe_cut(),
        };

        // Libdqlite writes the format together with the first batch, so a crash can lose both.
        let lacks_sector = is_zero(self.window.get(0, SECTOR_BYTES)?);

        Ok(Some(BadBatch {
            what,
            next_offset: WORD,
            lacks_sector,
        }))
    }

    /// Reads until the end of the file or a bad batch. Returns the offset of that place.
    fn read_batches(
        &mut self,
        mut offset: usize,
        entries: &mut Vec<Entry>,
    ) -> io::Result<(usize, Option<BadBatch>)> {
        while offset < self.window.size {
            let Some(header) = self.read_header(offset)? else {
                let bad = self.judge_bad_header(offset)?;
                return Ok((offset, Some(bad)));
            };

            match self.read_data(&header)? {
                Ok(batch) => entries.extend(batch),
                Err(bad) => return Ok((offset, Some(bad))),
            }

            offset = header.data.end;
        }
        Ok((offset, None))
    }

    /// The entries between the last bad batch and the end of the file.
    ///
    /// Entries between two bad batches are dropped, because neither end of the name gives their
    /// indexes.
    fn read_last_batches(&mut self, mut offset: usize) -> io::Result<Vec<Entry>> {
        while let Some(start) = self.find_header(offset)? {
            let mut entries = Vec::new();
            match self.read_batches(start, &mut entries)? {
                (_, Some(bad)) => offset = bad.next_offset,
                (_, None) => return Ok(entries),
            }
        }
        Ok(Vec::new())
    }

    /// Judges the rest of an open segment, which begins at `offset` with a bad batch.
    fn judge_open_tail(&mut self, offset: usize, bad: BadBatch) -> io::Result<Tail> {
        let BadBatch {
            what,
            next_offset,
            lacks_sector,
        } = bad;

        // The usual case: the "batch" is the space that no write has reached.
        if self.window.find_nonzero(offset)?.is_none() {
            return Ok(Tail::Clean);
        }

        // A later write proves that the bad batch was synced.
        if let Some(later) = self.find_header(next_offset)? {
            let what = format!("{what}, and whole entries follow at byte {later}");
            return Ok(Tail::Damaged(what));
        }

        // Without marks, any bad last batch may be torn. But no crash writes a wrong format, which
        // is the bad batch at offset 0.
        let may_be_torn = lacks_sector || (offset > 0 && !self.has_marks());
        if may_be_torn {
            Ok(Tail::Torn(what))
        } else {
            Ok(Tail::Damaged(what))
        }
    }

    /// Only the name of an open segment says who has written it.
    const fn has_marks(&self) -> bool {
        matches!(self.name, SegmentName::Open(_))
    }

    /// The offset of the first batch from `offset` on that has a valid header.
    fn find_header(&mut self, mut offset: usize) -> io::Result<Option<usize>> {
        // Most of an open segment is zeros, so only the words near another byte are tried.
        while let Some(nonzero) = self.window.find_nonzero(offset)? {
            let start = nonzero - nonzero % WORD;
            let end = start + SECTOR_BYTES;

            for candidate in (start..end).step_by(WORD) {
                if let Some(header) = self.read_header(candidate)?
                    && !self.is_misplaced(&header)
                {
                    return Ok(Some(candidate));
                }
            }

            offset = end;
        }
        Ok(None)
    }

    /// Returns true if the mark shows that the batch was written for another offset.
    ///
    /// A user stores a file of a data directory in a blob, and a crash tears that write. The blob
    /// has batches with right checksums, which would pass for later writes. But their marks include
    /// other offsets, and so give more sectors of zeros than the batches have sectors.
    const fn is_misplaced(&self, header: &BatchHeader) -> bool {
        self.has_marks() && header.zero_sectors > count_sectors(&header.data)
    }

    /// Returns `None` unless a whole header with a right checksum lies at this offset.
    fn read_header(&mut self, offset: usize) -> io::Result<Option<BatchHeader>> {
        let mut start = self.window.get(offset, BATCH_START_BYTES)?;
        let Some([checksums, count]) = take_words(&mut start) else {
            return Ok(None);
        };
        if !(1..=MAX_BATCH_ENTRIES).contains(&to_usize(count)) {
            return Ok(None);
        }

        // The entries are checked one by one, so other bytes are refused without a long read.
        let mut entries = Vec::new();
        let mut header_end = offset + BATCH_START_BYTES;
        for _ in 0..count {
            let bytes = self.window.get(header_end, entry::HEADER_BYTES)?;
            let Some(entry) = bytes.first_chunk().and_then(EntryHeader::decode) else {
                return Ok(None);
            };
            entries.push(entry);
            header_end += entry::HEADER_BYTES;
        }

        // The loop has read all these bytes, so the file has them.
        let header = self.window.get(offset, header_end - offset)?;
        if header[HEADER_CHECKSUM] != checksum([&header[WORD..]]).to_le_bytes() {
            return Ok(None);
        }

        let mut mark = [0; WORD];
        mark[..MARK.len()].copy_from_slice(&header[MARK]);
        let zero_sectors = usize::from_le_bytes(mark).wrapping_sub(offset / WORD) % MARK_MODULUS;

        let data_bytes: usize = entries.iter().map(|entry| entry.size).sum();
        Ok(Some(BatchHeader {
            entries,
            data: header_end..header_end + data_bytes,
            data_checksum: (checksums >> 32) as u32,
            zero_sectors,
        }))
    }

    /// Finds out whether the invalid header at this offset lacks a sector.
    ///
    /// No word of a header is 0. So a torn header is right up to a lost sector, which has zeros up
    /// to its end. A header at byte 1000 can be torn from byte 1000 on, where the write began, or
    /// from byte 1024 on. Zeros that begin at byte 1008 are damage.
    fn judge_bad_header(&mut self, offset: usize) -> io::Result<BadBatch> {
        // The number of entries may be any number, or lie past the end of the file.
        let count = match take_words(&mut self.window.get(offset, BATCH_START_BYTES)?) {
            Some([_checksums, count]) => to_usize(count).min(MAX_BATCH_ENTRIES),
            None => 0,
        };
        let header = self.window.get(offset, header_bytes(count))?;

        let mut lacks_sector = false;
        if let Some(zero_word) = header.chunks(WORD).position(is_zero) {
            let zeros_start = offset + zero_word * WORD;
            if zeros_start == offset || zeros_start.is_multiple_of(SECTOR_BYTES) {
                let rest = self.window.get(zeros_start, rest_of_sector(zeros_start))?;
                lacks_sector = is_zero(rest);
            }
        }

        Ok(BadBatch {
            what: format!("wrong sum of the header at byte {offset}"),
            // The size of the batch is unknown.
            next_offset: offset + WORD,
            lacks_sector,
        })
    }

    /// Reads and checks the entries of a batch. The outer error is one of the disk.
    fn read_data(&mut self, header: &BatchHeader) -> io::Result<Result<Vec<Entry>, BadBatch>> {
        let start = header.data.start;
        let bad_batch = |what| BadBatch {
            what,
            next_offset: header.data.end,
            lacks_sector: false,
        };

        // This check precedes any allocation, because a header can announce terabytes. No crash
        // leaves a batch of ours like this: the writer syncs the size of a segment first.
        if header.data.end > self.window.size {
            return Ok(Err(bad_batch(self.describe_cut())));
        }

        let mut parts = Vec::new();
        let mut offset = start;
        for entry in &header.entries {
            parts.push(self.window.copy(offset..offset + entry.size)?);
            offset += entry.size;
        }

        let data = || parts.iter().map(Vec::as_slice);
        if checksum(data()) != header.data_checksum {
            let mut bad = bad_batch(format!("wrong sum of the data at byte {start}"));
            bad.lacks_sector = count_zero_sectors(start, data()) > header.zero_sectors;
            return Ok(Err(bad));
        }

        let mut entries = Vec::with_capacity(parts.len());
        for (entry_header, part) in header.entries.iter().zip(parts) {
            let Some(entry) = entry_header.with_data(part) else {
                let what = format!("an invalid list of members at byte {start}");
                return Ok(Err(bad_batch(what)));
            };
            entries.push(entry);
        }
        Ok(Ok(entries))
    }

    fn describe_cut(&self) -> String {
        format!("cut off at byte {}", self.window.size)
    }
}
