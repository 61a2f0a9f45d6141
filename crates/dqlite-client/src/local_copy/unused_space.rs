//! Overwrites the unused space of an SQLite file with zeros, because deleted rows stay there.
//!
//! Nodes run with `secure_delete = FAST`, which leaves free pages as they are. A session may turn
//! it off, and a restored file brings its own remains. So all of these places are cleared:
//!
//! | page | unused |
//! |---|---|
//! | b-tree | all but the header, the pointers, the cells and the headers of the freeblocks |
//! | last overflow page | what follows the payload |
//! | freelist trunk | what follows the list |
//! | freelist leaf | all |
//!
//! The first pass only reads. It must find exactly one use for each page, and for each byte of a
//! b-tree page. Otherwise the file is damaged, and stays as it is: what looks unused there may be
//! the rows that `.recover` can still save.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use super::page_format::{BTreePage, Cell, FileHeader, HEADER_BYTES, Record};
use super::wal::read_u32;
use crate::platform::FileExt as _;

/// How much of a payload is kept. The longest header of a record has 96 KiB.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// The column `rootpage` of `sqlite_schema`.
const ROOT_COLUMN: usize = 3;
/// An overflow page begins with the number of the next one.
const OVERFLOW_HEADER_BYTES: usize = 4;
/// A trunk begins with the number of the next one, and the length of its list.
const TRUNK_HEADER_BYTES: usize = 8;

/// Clears a database that has no journal and is not open. A damaged one is left unchanged.
pub fn clear(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let bytes = file.metadata()?.len();
    if bytes < HEADER_BYTES as u64 {
        return Ok(());
    }

    let mut start = [0; HEADER_BYTES];
    file.read_exact_at(&mut start, 0)?;
    let Some(header) = FileHeader::parse(&start, bytes) else {
        return Ok(());
    };

    let pages = Pages { file, header };
    match Survey::of(&pages) {
        Ok(remains) => pages.clear(remains),
        Err(Stop::Damaged) => Ok(()),
        Err(Stop::Unreadable(error)) => Err(error),
    }
}

/// Why a survey ends early.
enum Stop {
    Damaged,
    Unreadable(io::Error),
}

/// The part of a page that is unused.
#[derive(Clone, Copy)]
enum Unused {
    BetweenCells,
    From(usize),
}

struct Pages {
    file: File,
    header: FileHeader,
}

impl Pages {
    /// Reads a page without its reserved bytes.
    fn read(&self, number: u32) -> io::Result<Vec<u8>> {
        let mut page = vec![0; self.header.usable_bytes];
        let offset = self.header.offset_of(number);
        self.file.read_exact_at(&mut page, offset)?;
        Ok(page)
    }

    fn clear(&self, mut remains: Vec<(u32, Unused)>) -> io::Result<()> {
        remains.sort_unstable_by_key(|(number, _)| *number);
        for (number, unused) in remains {
            let mut page = self.read(number)?;
            match unused {
                Unused::From(start) => page[start..].fill(0),
                Unused::BetweenCells => {
                    let parsed = BTreePage::parse(&page, number);
                    for range in parsed.ok_or(io::ErrorKind::InvalidData)?.unused {
                        page[range].fill(0);
                    }
                }
            }
            let offset = self.header.offset_of(number);
            self.file.write_all_at(&page, offset)?;
        }
        Ok(())
    }
}

/// The first pass.
struct Survey<'a> {
    pages: &'a Pages,
    /// Whether a use was found for a page. The first page has the index 0.
    is_claimed: Vec<bool>,
    /// The pages whose unused part is not all zeros.
    remains: Vec<(u32, Unused)>,
    zeros: Vec<u8>,
}

impl<'a> Survey<'a> {
    fn of(pages: &'a Pages) -> Result<Vec<(u32, Unused)>, Stop> {
        let header = &pages.header;
        let numbers = 1..=header.page_count;
        let mut survey = Self {
            pages,
            is_claimed: numbers.map(|it| header.has_fixed_use(it)).collect(),
            remains: Vec::new(),
            zeros: vec![0; header.usable_bytes],
        };

        for root in survey.visit_tree(1)? {
            survey.visit_tree(root)?;
        }
        survey.visit_freelist()?;

        if survey.is_claimed.contains(&false) {
            return Err(Stop::Damaged);
        }
        Ok(survey.remains)
    }

    /// Reads a page that must have no other use. So a cycle ends the survey, too.
    fn claim(&mut self, number: u32) -> Result<Vec<u8>, Stop> {
        let index = (number as usize).checked_sub(1);
        match index.and_then(|index| self.is_claimed.get_mut(index)) {
            Some(is_claimed) if !*is_claimed => *is_claimed = true,
            _ => return Err(Stop::Damaged),
        }
        self.pages.read(number).map_err(Stop::Unreadable)
    }

    /// Returns the roots that the tree lists, if it is `sqlite_schema`.
    fn visit_tree(&mut self, root: u32) -> Result<Vec<u32>, Stop> {
        let (mut coming, mut roots) = (vec![root], Vec::new());
        while let Some(number) = coming.pop() {
            let page = self.claim(number)?;
            let parsed = BTreePage::parse(&page, number).ok_or(Stop::Damaged)?;
            let has_remains = |range: &Range<usize>| !self.is_zero(&page[range.clone()]);
            if parsed.unused.iter().any(has_remains) {
                self.remains.push((number, Unused::BetweenCells));
            }

            for cell in &parsed.cells {
                if root == 1 {
                    let record = self.visit_payload(&page, cell)?;
                    let listed = record.page_number(ROOT_COLUMN).ok_or(Stop::Damaged)?;
                    // Views, triggers and virtual tables have no tree.
                    roots.extend((listed != 0).then_some(listed));
                } else if cell.overflow.is_some() {
                    self.visit_payload(&page, cell)?;
                }
            }

            // The leftmost child comes first, so that the file is mostly read in its order.
            coming.extend(parsed.children.iter().rev());
        }
        Ok(roots)
    }

    /// Follows the overflow pages of a cell.
    fn visit_payload(&mut self, page: &[u8], cell: &Cell) -> Result<Record, Stop> {
        let mut start = page[cell.local.clone()].to_vec();
        let mut missing = cell.payload_bytes - start.len();
        let mut next = cell.overflow.unwrap_or(0);
        while missing > 0 {
            let overflow = self.claim(next)?;
            let end = overflow.len().min(OVERFLOW_HEADER_BYTES + missing);
            let part = &overflow[OVERFLOW_HEADER_BYTES..end];
            if start.len() < MAX_RECORD_BYTES {
                start.extend_from_slice(part);
            }

            self.note_end(next, &overflow, end);
            missing -= part.len();
            next = read_u32(&overflow, 0);
        }

        // If the size in the cell is damaged, the end of the value would pass for unused.
        Record::parse(start, cell.payload_bytes).ok_or(Stop::Damaged)
    }

    fn visit_freelist(&mut self) -> Result<(), Stop> {
        let mut next = self.pages.header.first_trunk;
        while next != 0 {
            let trunk = self.claim(next)?;
            let (numbers, _) = trunk[TRUNK_HEADER_BYTES..].as_chunks::<4>();
            let listed = numbers.get(..read_u32(&trunk, 4) as usize);
            let listed = listed.ok_or(Stop::Damaged)?;
            for number in listed {
                let number = read_u32(number, 0);
                let leaf = self.claim(number)?;
                self.note_end(number, &leaf, 0);
            }

            self.note_end(next, &trunk, TRUNK_HEADER_BYTES + size_of_val(listed));
            next = read_u32(&trunk, 0);
        }
        Ok(())
    }

    /// Notes that a page is used only up to `end`.
    fn note_end(&mut self, number: u32, page: &[u8], end: usize) {
        if !self.is_zero(&page[end..]) {
            self.remains.push((number, Unused::From(end)));
        }
    }

    fn is_zero(&self, bytes: &[u8]) -> bool {
        *bytes == self.zeros[..bytes.len()]
    }
}
