//! Reads one segment, and tells a torn write from damage.

use std::io;
use std::ops::Range;

use super::window::Window;
use super::{BATCH_START_BYTES, MARK, MARK_MODULUS, MAX_BATCH_ENTRIES, sectors, zero_sectors};
use crate::directory::{Directory, SECTOR_BYTES};
use crate::encoding::{FORMAT, WORD, checksum, is_zero, take_words, to_usize};
use crate::entry::{self, Entry, EntryHeader};
use crate::names::SegmentName;

/// The readable entries of a segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    /// The entries before the first bad batch, and the offset at which they end.
    pub(crate) entries: Vec<Entry>,
    pub(crate) bytes: u64,
    pub(crate) ending: Ending,
    /// In a damaged closed segment: the entries behind the last bad batch.
    pub(crate) last_entries: Vec<Entry>,
}

/// What follows the readable entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Clean,
    /// A write that a crash has interrupted. The node has never acknowledged the write.
    Torn(String),
    /// Bytes that have changed after they were synced.
    Damaged(String),
}

/// The header of a batch, with a correct checksum.
struct Header {
    entries: Vec<EntryHeader>,
    data: Range<usize>,
    data_sum: u32,
    /// The sectors of zeros by the mark. Libdqlite writes no mark.
    zero_sectors: usize,
}

/// A batch that cannot be used.
struct BadBatch {
    what: String,
    /// The first offset at which another batch can begin.
    next: usize,
    /// True if the batch has zeros where the mark or the format says that it had other bytes.
    lacks_sector: bool,
}

impl Segment {
    pub(crate) fn read(directory: &dyn Directory, name: SegmentName) -> io::Result<Self> {
        let window = Window::new(directory.open(&name.to_string())?)?;
        let (mut reader, mut entries) = (Reader { name, window }, Vec::new());
        let (end, bad) = match reader.check_format()? {
            None => reader.read_batches(WORD, &mut entries)?,
            bad => (0, bad),
        };
        let (ending, last_entries) = match bad {
            None => (Ending::Clean, Vec::new()),
            Some(bad) if name.is_open() => (reader.judge_open(end, bad)?, Vec::new()),
            Some(bad) => (
                Ending::Damaged(bad.what),
                reader.read_last_batches(bad.next)?,
            ),
        };
        let mut segment = Self {
            name,
            entries,
            bytes: end as u64,
            ending,
            last_entries,
        };
        segment.compare_with_name();
        Ok(segment)
    }

    fn compare_with_name(&mut self) {
        let wanted = match self.name {
            SegmentName::Closed(0, _) | SegmentName::Open(0) => 0,
            SegmentName::Closed(first, last) => (last + 1).saturating_sub(first),
            _ => return,
        };
        let found = (self.entries.len() + self.last_entries.len()) as u64;
        if found > wanted || wanted == 0 {
            self.ending = Ending::Damaged(format!("{found} entries do not fit the name"));
            (self.entries, self.last_entries) = Default::default();
        } else if found < wanted && self.ending == Ending::Clean {
            let what = format!(
                "{found} of {wanted} entries, cut off at byte {}",
                self.bytes
            );
            self.ending = Ending::Damaged(what);
        }
    }
}

struct Reader {
    name: SegmentName,
    window: Window,
}

impl Reader {
    fn check_format(&mut self) -> io::Result<Option<BadBatch>> {
        let what = match take_words(&mut self.window.get(0, WORD)?) {
            Some([FORMAT]) => return Ok(None),
            Some([format]) => format!("format {format} at byte 0, not {FORMAT}"),
            None => self.cut_off(),
        };
        let lacks_sector = is_zero(self.window.get(0, SECTOR_BYTES)?);
        Ok(Some(BadBatch {
            what,
            next: WORD,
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
            let Some(header) = self.header(offset)? else {
                return Ok((offset, Some(self.bad_header(offset)?)));
            };
            match self.data(&header)? {
                Ok(batch) => entries.extend(batch),
                Err(bad) => return Ok((offset, Some(bad))),
            }
            offset = header.data.end;
        }
        Ok((offset, None))
    }

    /// The entries between the last bad batch and the end of the file.
    fn read_last_batches(&mut self, mut offset: usize) -> io::Result<Vec<Entry>> {
        while let Some(start) = self.find_header(offset)? {
            let mut entries = Vec::new();
            match self.read_batches(start, &mut entries)? {
                (_, Some(bad)) => offset = bad.next,
                (_, None) => return Ok(entries),
            }
        }
        Ok(Vec::new())
    }

    /// Judges the rest of an open segment, which begins at `offset` with a bad batch.
    fn judge_open(&mut self, offset: usize, bad: BadBatch) -> io::Result<Ending> {
        let BadBatch {
            what,
            next,
            lacks_sector,
        } = bad;
        if self.window.skip_zeros(offset)?.is_none() {
            return Ok(Ending::Clean);
        }
        // A later write proves that the bad batch was synced.
        if let Some(later) = self.find_header(next)? {
            let what = format!("{what}, and whole entries follow at byte {later}");
            return Ok(Ending::Damaged(what));
        }
        let may_be_torn = lacks_sector || (offset > 0 && !self.has_marks());
        Ok(if may_be_torn {
            Ending::Torn(what)
        } else {
            Ending::Damaged(what)
        })
    }

    /// Only the name of an open segment says who has written it.
    const fn has_marks(&self) -> bool {
        matches!(self.name, SegmentName::Open(_))
    }

    fn find_header(&mut self, mut offset: usize) -> io::Result<Option<usize>> {
        while let Some(used) = self.window.skip_zeros(offset)? {
            let start = used - used % WORD;
            offset = start + SECTOR_BYTES;
            for candidate in (start..offset).step_by(WORD) {
                if let Some(header) = self.header(candidate)?
                    && (!self.has_marks() || header.zero_sectors <= sectors(&header.data))
                {
                    return Ok(Some(candidate));
                }
            }
        }
        Ok(None)
    }

    fn header(&mut self, offset: usize) -> io::Result<Option<Header>> {
        let Some([sums, count]) = take_words(&mut self.window.get(offset, BATCH_START_BYTES)?)
        else {
            return Ok(None);
        };
        if !(1..=MAX_BATCH_ENTRIES).contains(&to_usize(count)) {
            return Ok(None);
        }
        // The entries are checked one by one, so other bytes are refused without a long read.
        let (mut entries, mut end) = (Vec::new(), offset + BATCH_START_BYTES);
        for _ in 0..count {
            let bytes = self.window.get(end, entry::HEADER_BYTES)?;
            let Some(entry) = bytes.first_chunk().and_then(EntryHeader::decode) else {
                return Ok(None);
            };
            entries.push(entry);
            end += entry::HEADER_BYTES;
        }
        let (bytes, mut mark) = (self.window.get(offset, end - offset)?, [0; WORD]);
        mark[..MARK.len()].copy_from_slice(&bytes[MARK]);
        let is_intact = bytes.starts_with(&checksum([&bytes[WORD..]]).to_le_bytes());
        Ok(is_intact.then(|| Header {
            data: end..end + entries.iter().map(|it| it.size).sum::<usize>(),
            data_sum: (sums >> 32) as u32,
            zero_sectors: usize::from_le_bytes(mark).wrapping_sub(offset / WORD) % MARK_MODULUS,
            entries,
        }))
    }

    /// No word of a header is 0. So a torn header is right up to a sector of zeros.
    fn bad_header(&mut self, offset: usize) -> io::Result<BadBatch> {
        let [_, count] =
            take_words(&mut self.window.get(offset, BATCH_START_BYTES)?).unwrap_or([0; 2]);
        let length =
            BATCH_START_BYTES + to_usize(count).min(MAX_BATCH_ENTRIES) * entry::HEADER_BYTES;
        let first_zero = self
            .window
            .get(offset, length)?
            .chunks(WORD)
            .position(is_zero);
        let lacks_sector = match first_zero.map(|word| offset + word * WORD) {
            Some(at) if at == offset || at.is_multiple_of(SECTOR_BYTES) => {
                is_zero(self.window.get(at, SECTOR_BYTES - at % SECTOR_BYTES)?)
            }
            _ => false,
        };
        let what = format!("wrong sum of the header at byte {offset}");
        Ok(BadBatch {
            what,
            next: offset + WORD,
            lacks_sector,
        })
    }

    fn data(&mut self, header: &Header) -> io::Result<Result<Vec<Entry>, BadBatch>> {
        let Range { start, end: next } = header.data;
        let bad = |what, lacks_sector| BadBatch {
            what,
            next,
            lacks_sector,
        };
        if next > self.window.size {
            // Our writer syncs the size of a segment before it writes a batch.
            return Ok(Err(bad(self.cut_off(), false)));
        }
        let (mut parts, mut offset) = (Vec::new(), start);
        for entry in &header.entries {
            parts.push(self.window.copy(offset..offset + entry.size)?);
            offset += entry.size;
        }
        let data = parts.iter().map(Vec::as_slice);
        if checksum(data.clone()) != header.data_sum {
            let lacks_sector = zero_sectors(start, data) > header.zero_sectors;
            return Ok(Err(bad(
                format!("wrong sum of the data at byte {start}"),
                lacks_sector,
            )));
        }
        let entries = header
            .entries
            .iter()
            .zip(parts)
            .map(|(it, data)| it.with_data(data));
        let invalid = || bad(format!("an invalid list of members at byte {start}"), false);
        Ok(entries.collect::<Option<_>>().ok_or_else(invalid))
    }

    fn cut_off(&self) -> String {
        format!("cut off at byte {}", self.window.size)
    }
}
