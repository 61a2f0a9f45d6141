//! Reads the structures of SQLite's file format. `None` means that one is damaged. PURE.

use std::ops::Range;

use super::wal::read_u32;

pub(super) const HEADER_BYTES: usize = 100;
pub(super) const MAGIC: &[u8] = b"SQLite format 3\0";

/// SQLite stores nothing in the page with this offset, because it locks these bytes.
const LOCK_BYTE_OFFSET: u64 = 1 << 30;
const MIN_USABLE_BYTES: usize = 480;
const MAX_PAGE_BYTES: usize = 65536;
const MAX_PAYLOAD_BYTES: usize = 0x7fff_ffff;
/// The size of the header of a freeblock. No cell is smaller, so that it can become one.
const FREEBLOCK_BYTES: usize = 4;
const POINTER_MAP_ENTRY_BYTES: usize = 5;

/// The first bytes of a database.
pub(super) struct FileHeader {
    page_bytes: u64,
    /// The size of a page without its reserved bytes.
    pub(super) usable_bytes: usize,
    pub(super) page_count: u32,
    /// The beginning of the freelist; 0 if it is empty.
    pub(super) first_trunk: u32,
    has_pointer_maps: bool,
}

impl FileHeader {
    pub(super) fn parse(header: &[u8; HEADER_BYTES], file_bytes: u64) -> Option<Self> {
        let page_bytes = match read_u16(header, 16)? {
            1 => MAX_PAGE_BYTES,
            bytes => bytes,
        };
        let usable_bytes = page_bytes.checked_sub(header[20].into())?;
        let page_bytes = page_bytes as u64;
        let is_sound = header.starts_with(MAGIC)
            && usable_bytes >= MIN_USABLE_BYTES
            && page_bytes.is_power_of_two()
            && file_bytes.is_multiple_of(page_bytes);
        if !is_sound {
            return None;
        }

        Some(Self {
            page_bytes,
            usable_bytes,
            page_count: u32::try_from(file_bytes / page_bytes).ok()?,
            first_trunk: read_u32(header, 32),
            has_pointer_maps: read_u32(header, 52) != 0,
        })
    }

    pub(super) fn offset_of(&self, number: u32) -> u64 {
        u64::from(number - 1) * self.page_bytes
    }

    /// Returns true for the lock-byte page and for the pointer maps of `auto_vacuum`. No other page
    /// refers to them.
    pub(super) fn has_fixed_use(&self, number: u32) -> bool {
        let (number, lock_page) = (u64::from(number), LOCK_BYTE_OFFSET / self.page_bytes + 1);
        if number == lock_page {
            return true;
        }
        if !self.has_pointer_maps || number < 2 {
            return false;
        }

        // Each map is followed by the pages that it describes, and gives way to the lock-byte page.
        let distance = (self.usable_bytes / POINTER_MAP_ENTRY_BYTES + 1) as u64;
        let map = (number - 2) / distance * distance + 2;
        number == map + u64::from(map == lock_page)
    }
}

/// A page of a table or an index.
pub(super) struct BTreePage {
    pub(super) children: Vec<u32>,
    /// The cells that have a payload.
    pub(super) cells: Vec<Cell>,
    /// The unallocated space, the content of the freeblocks, the fragments, and the padding of
    /// small cells.
    pub(super) unused: Vec<Range<usize>>,
}

/// Where the payload of a cell is.
pub(super) struct Cell {
    pub(super) payload_bytes: usize,
    /// The part in the page of the cell.
    pub(super) local: Range<usize>,
    /// The first page of the rest.
    pub(super) overflow: Option<u32>,
}

/// A cell or a freeblock. Only its beginning may be in use.
struct Block {
    used: Range<usize>,
    end: usize,
}

impl BTreePage {
    /// Takes a page without its reserved bytes.
    pub(super) fn parse(page: &[u8], number: u32) -> Option<Self> {
        let header = if number == 1 { HEADER_BYTES } else { 0 };
        let (is_leaf, is_table) = match page[header] {
            0x02 => (false, false),
            0x05 => (false, true),
            0x0a => (true, false),
            0x0d => (true, true),
            _ => return None,
        };
        let pointers = header + if is_leaf { 8 } else { 12 };
        let pointers_end = pointers + 2 * read_u16(page, header + 3)?;

        let (mut children, mut cells) = (Vec::new(), Vec::new());
        let mut blocks = freeblocks(page, read_u16(page, header + 1)?)?;
        for pointer in (pointers..pointers_end).step_by(2) {
            let start = read_u16(page, pointer)?;
            let mut at = start;
            if !is_leaf {
                children.push(read_u32(page, at));
                at += 4;
            }
            if is_table && !is_leaf {
                read_varint(page, &mut at)?;
            } else {
                cells.push(Cell::parse(page, &mut at, is_table)?);
            }
            blocks.push(Block {
                used: start..at,
                end: at.max(start + FREEBLOCK_BYTES),
            });
        }
        if !is_leaf {
            children.push(read_u32(page, header + 8));
        }

        let content = match read_u16(page, header + 5)? {
            0 => MAX_PAGE_BYTES,
            start => start,
        };
        if content < pointers_end {
            return None;
        }
        let mut unused = unused_content(blocks, content..page.len(), page[header + 7].into())?;
        unused.push(pointers_end..content);
        Some(Self {
            children,
            cells,
            unused,
        })
    }
}

fn freeblocks(page: &[u8], first: usize) -> Option<Vec<Block>> {
    let (mut blocks, mut start) = (Vec::new(), first);
    while start != 0 {
        let (next, bytes) = (read_u16(page, start)?, read_u16(page, start + 2)?);
        if bytes < FREEBLOCK_BYTES || next != 0 && next < start + bytes {
            return None;
        }
        blocks.push(Block {
            used: start..start + FREEBLOCK_BYTES,
            end: start + bytes,
        });
        start = next;
    }
    Some(blocks)
}

/// The blocks and the fragments must fill the content area exactly. If a page has lost the pointer
/// to a cell, that cell is too much.
fn unused_content(
    mut blocks: Vec<Block>,
    area: Range<usize>,
    fragment_bytes: usize,
) -> Option<Vec<Range<usize>>> {
    blocks.sort_by_key(|block| block.used.start);
    blocks.push(Block {
        used: area.end..area.end,
        end: area.end,
    });

    let (mut unused, mut found_bytes) = (Vec::new(), 0);
    let (mut used_end, mut block_end) = (area.start, area.start);
    for Block { used, end } in blocks {
        found_bytes += used.start.checked_sub(block_end)?;
        if used_end < used.start {
            unused.push(used_end..used.start);
        }
        (used_end, block_end) = (used.end, end);
    }
    (found_bytes == fragment_bytes).then_some(unused)
}

impl Cell {
    /// Moves `at` from the size of the payload to the end of the cell.
    fn parse(page: &[u8], at: &mut usize, has_rowid: bool) -> Option<Self> {
        let payload_bytes = usize::try_from(read_varint(page, at)?).ok()?;
        if payload_bytes > MAX_PAYLOAD_BYTES {
            return None;
        }
        if has_rowid {
            read_varint(page, at)?;
        }

        let local = *at..*at + local_bytes(payload_bytes, page.len(), has_rowid);
        let overflow = (local.len() < payload_bytes).then(|| read_u32(page, local.end));
        *at = local.end + if overflow.is_some() { 4 } else { 0 };
        Some(Self {
            payload_bytes,
            local,
            overflow,
        })
    }
}

/// How much of a payload stays in its b-tree page. The numbers are those of the file format.
const fn local_bytes(payload: usize, usable: usize, is_table: bool) -> usize {
    let most = if is_table {
        usable - 35
    } else {
        (usable - 12) * 64 / 255 - 23
    };
    if payload <= most {
        return payload;
    }

    let least = (usable - 12) * 32 / 255 - 23;
    let filling_last_page = least + (payload - least) % (usable - 4);
    if filling_last_page <= most {
        filling_last_page
    } else {
        least
    }
}

/// The beginning of a row.
pub(super) struct Record {
    start: Vec<u8>,
    /// The serial type and the place of each value.
    values: Vec<(u64, Range<usize>)>,
}

impl Record {
    /// The sizes of the values must add up to that of the payload.
    pub(super) fn parse(start: Vec<u8>, payload_bytes: usize) -> Option<Self> {
        let mut at = 0;
        let header_bytes = usize::try_from(read_varint(&start, &mut at)?).ok()?;
        let (mut values, mut end) = (Vec::new(), header_bytes);
        while at < header_bytes {
            let serial_type = read_varint(&start, &mut at)?;
            let bytes = match serial_type {
                0..=4 => serial_type,
                5 => 6,
                6 | 7 => 8,
                8..=11 => 0,
                _ => (serial_type - 12) / 2,
            };
            let value = end..end.checked_add(usize::try_from(bytes).ok()?)?;
            end = value.end;
            values.push((serial_type, value));
        }
        (end == payload_bytes).then_some(Self { start, values })
    }

    /// The value of a column with page numbers; 0 for NULL.
    pub(super) fn page_number(&self, column: usize) -> Option<u32> {
        let (serial_type, place) = self.values.get(column)?;
        if !matches!(serial_type, 0..=6 | 8) {
            return None;
        }
        let bytes = self.start.get(place.clone())?.iter();
        u32::try_from(bytes.fold(0, |high, byte| high << 8 | u64::from(*byte))).ok()
    }
}

fn read_u16(bytes: &[u8], at: usize) -> Option<usize> {
    Some(usize::from(*bytes.get(at)?) << 8 | usize::from(*bytes.get(at + 1)?))
}

/// Up to eight bytes give seven bits each, and a ninth one gives eight.
fn read_varint(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *bytes.get(*at)?;
        *at += 1;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }

    let last = *bytes.get(*at)?;
    *at += 1;
    Some(value << 8 | u64::from(last))
}
