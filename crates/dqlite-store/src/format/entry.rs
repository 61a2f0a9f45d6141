//! Entries of raft's log: the pages that transactions have changed in one database.
//!
//! ```text
//! u8 format, u8 type, 6 unused bytes
//! name of the database
//! u64 unused
//! u32 unused, u8 is commit, 3 unused bytes
//! u32 number of pages, u16 page size, 2 unused bytes
//! u64 for each page: its number
//! the pages
//! ```
//!
//! The first page tells the new size of the database. Without it, the size stays.
//!
//! Two more types are ours alone. One has [differences]. The other gives a
//! database the committed pages of another one, and is only written if that is too large for an
//! entry:
//!
//! ```text
//! u8 format, u8 type, 6 unused bytes
//! name of the database, name of the source
//! ```
//!
//! Our leaders end each entry with a [`trailer`].

use std::io::{self, Write};

use dqlite_log::snapshot::Content;

use super::differences::{self, ChangedPage, Differences, TYPE_DIFFERENCES};
use super::trailer::{self, Receipt};
use super::{
    FormatError, Problem, WORD_BYTES, check_page_count, check_page_number, put_name, read_array,
    read_name, read_word,
};
use crate::disk::page_checksum;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;

const SUBJECT: &str = "an entry";
const FORMAT: u8 = 1;
const TYPE_FRAMES: u8 = 2;
/// Old versions of upstream wrote entries of these types, which have no effect.
const TYPE_OPEN: u8 = 1;
const TYPE_UNDO: u8 = 3;
const TYPE_CHECKPOINT: u8 = 4;
const TYPE_REFERENCE: u8 = 0x80;

/// How an entry gives the pages of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryForm {
    /// As upstream does.
    WholePages,
    /// As differences to the old pages, where that saves enough.
    Differences,
}

/// What an entry with pages does, whatever its form.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntrySummary {
    /// The name of its database.
    pub database: Vec<u8>,
    /// The number and the checksum of each new page.
    pub pages: Vec<(u32, u64)>,
}

/// An entry to propose. The entry shares its pages with the database.
pub struct Entry {
    head: Vec<u8>,
    pages: Vec<Page>,
    trailer: Vec<u8>,
}

impl Entry {
    pub(crate) fn new<'a>(name: &[u8], pages: impl Iterator<Item = (u32, &'a Page)>) -> Self {
        let (numbers, pages): (Vec<u32>, Vec<Page>) = pages
            .map(|(number, page)| (number, Page::clone(page)))
            .unzip();

        let mut head = vec![FORMAT, TYPE_FRAMES, 0, 0, 0, 0, 0, 0];
        put_name(&mut head, name);

        let unused = 0;
        let is_commit = 1 << 32;
        let count_and_page_size = pages.len() as u64 | (PAGE_BYTES as u64) << 32;
        let words = [unused, is_commit, count_and_page_size].into_iter();
        let words = words.chain(numbers.into_iter().map(u64::from));
        head.extend(words.flat_map(u64::to_le_bytes));

        Self {
            head,
            pages,
            trailer: Vec::new(),
        }
    }

    pub(crate) fn differences(name: &[u8], pages: &[ChangedPage<'_>]) -> Self {
        Self {
            head: differences::encode(FORMAT, name, pages),
            pages: Vec::new(),
            trailer: Vec::new(),
        }
    }

    pub(crate) fn reference(name: &[u8], source: &[u8]) -> Self {
        let mut head = vec![FORMAT, TYPE_REFERENCE, 0, 0, 0, 0, 0, 0];
        put_name(&mut head, name);
        put_name(&mut head, source);
        Self {
            head,
            pages: Vec::new(),
            trailer: Vec::new(),
        }
    }

    /// Adds the trailer, which must have the receipts of all transactions in the entry.
    pub(crate) fn with_receipts(self, receipts: &[Receipt]) -> Self {
        let trailer = trailer::encode(receipts);
        Self { trailer, ..self }
    }
}

impl Content for Entry {
    fn size(&self) -> u64 {
        (self.head.len() + self.pages.len() * PAGE_BYTES + self.trailer.len()) as u64
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&self.head)?;
        for page in &self.pages {
            output.write_all(page.as_slice())?;
        }
        output.write_all(&self.trailer)
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Entry({} bytes)", self.size())
    }
}

/// Checks the form of an entry. This takes the memory of one page at most.
pub fn check_entry(entry: &[u8]) -> Result<(), FormatError> {
    match Command::parse(entry)? {
        Command::Differences(differences) => differences.check(),
        _ => Ok(()),
    }
}

/// Returns `None` for an entry without pages, and for a malformed one.
pub fn summarize_entry(entry: &[u8]) -> Option<EntrySummary> {
    match Command::parse(entry).ok()? {
        Command::Frames(frames) => {
            let checksum = |(number, page)| (number, page_checksum(number, page));
            Some(EntrySummary {
                pages: frames.pages().map(checksum).collect(),
                database: frames.database,
            })
        }
        Command::Differences(differences) => Some(EntrySummary {
            pages: differences.checksums().collect(),
            database: differences.database,
        }),
        Command::Nothing | Command::Reference { .. } => None,
    }
}

/// The receipts in the trailer of an entry; `None` if the entry has no trailer.
pub fn receipts_of(entry: &[u8]) -> Option<Vec<Receipt>> {
    let rest = match Command::parse(entry).ok()? {
        Command::Frames(Frames { rest, .. })
        | Command::Differences(Differences { rest, .. })
        | Command::Reference { rest, .. } => rest,
        Command::Nothing => return None,
    };
    trailer::decode(rest)
}

/// The size of the pages of an entry with differences, which upstream does not know. Returns
/// `None` for any other entry.
pub fn expanded_bytes(entry: &[u8]) -> Option<u64> {
    let first_word = entry.first_chunk()?;
    let has_differences = first_word.starts_with(&[FORMAT, TYPE_DIFFERENCES]);
    has_differences.then(|| u64::from(differences::page_count(*first_word)) * PAGE_BYTES as u64)
}

/// Returns false for a reference, which upstream nodes cannot apply in any form.
pub fn is_portable(entry: &[u8]) -> bool {
    !entry.starts_with(&[FORMAT, TYPE_REFERENCE])
}

/// What a received entry does.
pub(crate) enum Command<'a> {
    Nothing,
    Frames(Frames<'a>),
    Differences(Differences<'a>),
    Reference {
        database: Vec<u8>,
        source: Vec<u8>,
        rest: &'a [u8],
    },
}

impl<'a> Command<'a> {
    pub(crate) fn parse(mut input: &'a [u8]) -> Result<Self, FormatError> {
        let general = |problem: Problem| problem.of(SUBJECT);

        let first_word = read_array::<WORD_BYTES>(&mut input).map_err(general)?;
        let [format, kind, ..] = first_word;
        if format != FORMAT {
            return Err(general(Problem::Format(format.into())));
        }

        match kind {
            TYPE_FRAMES => {
                let database = read_name(&mut input).map_err(general)?;
                Self::frames(database, input)
            }
            TYPE_DIFFERENCES => Differences::parse(first_word, input).map(Self::Differences),
            TYPE_REFERENCE => {
                let database = read_name(&mut input).map_err(general)?;
                let source = read_name(&mut input).map_err(general)?;
                Ok(Self::Reference {
                    database,
                    source,
                    rest: input,
                })
            }
            TYPE_OPEN | TYPE_CHECKPOINT => {
                read_name(&mut input).map_err(general)?;
                Ok(Self::Nothing)
            }
            TYPE_UNDO => {
                read_word(&mut input).map_err(general)?;
                Ok(Self::Nothing)
            }
            _ => Err(general(Problem::Type(kind))),
        }
    }

    fn frames(database: Vec<u8>, input: &'a [u8]) -> Result<Self, FormatError> {
        let (numbers, input) =
            read_numbers(input).map_err(|problem| problem.of_database(SUBJECT, &database))?;
        let (pages, rest) = input.split_at(numbers.len() * PAGE_BYTES);
        let pages = pages.as_chunks().0;
        if pages.is_empty() {
            return Ok(Self::Nothing);
        }

        // SQLite believes the header, and would read the file in pages of another size.
        for (number, page) in numbers.iter().zip(pages) {
            if *number == 1 && !header::has_our_page_size(page) {
                return Err(Problem::PageSize.of_database(SUBJECT, &database));
            }
        }

        Ok(Self::Frames(Frames {
            database,
            numbers,
            pages,
            rest,
        }))
    }
}

/// A received entry with at least one page.
pub(crate) struct Frames<'a> {
    pub(crate) database: Vec<u8>,
    numbers: Vec<u32>,
    pages: &'a [[u8; PAGE_BYTES]],
    /// The bytes after the pages.
    rest: &'a [u8],
}

impl<'a> Frames<'a> {
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &'a [u8; PAGE_BYTES])> {
        self.numbers.iter().copied().zip(self.pages)
    }

    /// The new first page, if the entry changes that page.
    pub(crate) fn first_page(&self) -> Option<&'a [u8; PAGE_BYTES]> {
        // An entry of upstream can have a page twice, and the last copy counts.
        let last_copy = self.pages().filter(|(number, _)| *number == 1).last();
        last_copy.map(|(_, page)| page)
    }

    /// The state after this entry; `None` if it deletes the database.
    pub(crate) fn apply_to(&self, before: &State) -> Result<Option<State>, FormatError> {
        let page_count = match self.first_page() {
            Some(page) => header::page_count(page),
            None => before.page_count(),
        };
        check_page_count(page_count, before.page_count(), self.pages.len())
            .map_err(|problem| problem.of_database(SUBJECT, &self.database))?;

        let pages = self.pages().map(|(number, page)| (number, new_page(page)));
        if page_count == 0 {
            return Ok(None);
        }
        Ok(Some(before.with(pages, page_count)))
    }
}

/// Reads what follows the name in an entry with pages. Returns the numbers of the pages, and the
/// bytes after them, which have at least those pages.
fn read_numbers(mut input: &[u8]) -> Result<(Vec<u32>, &[u8]), Problem> {
    let [.., is_commit, _, _, _] = read_array::<{ 2 * WORD_BYTES }>(&mut input)?;
    let count = u32::from_le_bytes(read_array(&mut input)?) as usize;
    let [low, high, _, _] = read_array(&mut input)?;
    let page_bytes = usize::from(u16::from_le_bytes([low, high]));

    if is_commit == 0 {
        return Err(Problem::NoCommit);
    }
    if count > 0 && page_bytes != PAGE_BYTES {
        return Err(Problem::PageSize);
    }
    // After this check, the count is safe for an allocation and as an index.
    if count > input.len() / (WORD_BYTES + PAGE_BYTES) {
        return Err(Problem::Truncated);
    }

    let mut numbers = Vec::with_capacity(count);
    for _ in 0..count {
        numbers.push(check_page_number(read_word(&mut input)?)?);
    }
    Ok((numbers, input))
}
