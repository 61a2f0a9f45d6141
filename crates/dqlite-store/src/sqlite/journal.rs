//! SQLite's rollback journal, without the old pages: the view has those anyway.
//!
//! ```text
//! header of 512 bytes │ u32 number, the old page, u32 checksum │ the next record │ …
//! ```
//!
//! The format is described in <https://sqlite.org/fileformat2.html#the_rollback_journal>. With
//! `synchronous = OFF` there is only one header. SQLite appends each record in three writes, and
//! reads records back for a rollback, also for one to a savepoint.

#![expect(clippy::big_endian_bytes, reason = "SQLite's file format")]

use std::collections::BTreeMap;

use super::limits::overflow_file::OverflowFile;
use super::view::{Refusal, View};
use crate::error::Error;
use crate::page::pool::{PAGE_BYTES, Page, new_page};

const HEADER_BYTES: usize = 512;
const WORD_BYTES: usize = 4;
/// Where a record has its page and its checksum.
const PAGE_OFFSET: usize = WORD_BYTES;
const CHECKSUM_OFFSET: usize = PAGE_OFFSET + PAGE_BYTES;
const RECORD_BYTES: usize = CHECKSUM_OFFSET + WORD_BYTES;

type Word = [u8; WORD_BYTES];

#[derive(Default)]
pub(crate) struct Journal {
    header: Vec<u8>,
    /// The number and the checksum of each complete record.
    words: OverflowFile,
    /// The number in the record that SQLite is writing.
    open_number: Word,
    /// The old pages that differ from those of the view, by their numbers. SQLite never sees the
    /// first page as it is stored, and may have a free page in its cache that it has never written.
    different_pages: BTreeMap<u32, Page>,
}

impl Journal {
    pub(crate) fn bytes(&self) -> u64 {
        self.header.len() as u64 + self.records() * RECORD_BYTES as u64
    }

    pub(crate) fn write(
        &mut self,
        view: &mut View,
        input: &[u8],
        offset: u64,
    ) -> Result<(), Refusal> {
        if offset == 0 && input.len() == HEADER_BYTES {
            input.clone_into(&mut self.header);
            return Ok(());
        }

        // Any other write would mean that SQLite has changed its ways. A wrong rollback is worse
        // than a failed statement.
        let (record, position) = locate(offset).ok_or(Refusal::Gone)?;
        if record != self.records() {
            return Err(Refusal::Gone);
        }

        match (position, Word::try_from(input), input.try_into()) {
            (0, Ok(number), _) => self.open_number = number,
            (PAGE_OFFSET, _, Ok(page)) => self.keep_if_different(view, page),
            (CHECKSUM_OFFSET, Ok(checksum), _) => {
                let words = [self.open_number, checksum];
                let written = self.words.write(words.as_flattened(), self.words.bytes());
                written.map_err(|reason| view.fail(Error::Spill(reason)))?;
            }
            _ => return Err(Refusal::Gone),
        }
        Ok(())
    }

    /// Returns false if the journal ends before the output is full.
    pub(crate) fn read(
        &self,
        view: &mut View,
        mut output: &mut [u8],
        mut offset: u64,
    ) -> Result<bool, Refusal> {
        while !output.is_empty() {
            if offset >= self.bytes() {
                return Ok(false);
            }

            let bytes = self.read_part(view, output, offset)?;
            output = &mut output[bytes..];
            offset += bytes as u64;
        }
        Ok(true)
    }

    /// Reads up to the end of the header, or of one field of a record. Returns the number of bytes.
    fn read_part(&self, view: &mut View, output: &mut [u8], offset: u64) -> Result<usize, Refusal> {
        let Some((record, position)) = locate(offset) else {
            let position = usize::try_from(offset).expect("it lies in the header");
            return Ok(copy_start(&self.header[position..], output));
        };

        let mut words = [Word::default(); 2];
        let read = self
            .words
            .read(words.as_flattened_mut(), record * 2 * WORD_BYTES as u64);
        read.map_err(|reason| view.fail(Error::Spill(reason)))?;
        let [number, checksum] = words;

        Ok(match position {
            ..PAGE_OFFSET => copy_start(&number[position..], output),
            PAGE_OFFSET..CHECKSUM_OFFSET => {
                let page = self.old_page(view, u32::from_be_bytes(number))?;
                copy_start(&page[position - PAGE_OFFSET..], output)
            }
            _ => copy_start(&checksum[position - CHECKSUM_OFFSET..], output),
        })
    }

    fn keep_if_different(&mut self, view: &View, page: &[u8; PAGE_BYTES]) {
        let number = u32::from_be_bytes(self.open_number);
        let is_same = matches!(view.page_before_write(number), Ok(Some(old)) if **old == *page);
        if !is_same {
            self.different_pages.insert(number, new_page(page));
        }
    }

    fn old_page(&self, view: &mut View, number: u32) -> Result<Page, Refusal> {
        if let Some(page) = self.different_pages.get(&number) {
            return Ok(Page::clone(page));
        }

        let page = view.page_before_write(number);
        page.map_err(|error| view.fail_to_read(error))?
            .ok_or(Refusal::Gone)
    }

    fn records(&self) -> u64 {
        self.words.bytes() / (2 * WORD_BYTES as u64)
    }
}

/// The index of the record at this offset, and the position in it; `None` within the header.
fn locate(offset: u64) -> Option<(u64, usize)> {
    let offset = offset.checked_sub(HEADER_BYTES as u64)?;
    let position = usize::try_from(offset % RECORD_BYTES as u64).ok()?;
    Some((offset / RECORD_BYTES as u64, position))
}

/// Copies as many bytes as both have, and returns that number.
fn copy_start(source: &[u8], output: &mut [u8]) -> usize {
    let bytes = source.len().min(output.len());
    output[..bytes].copy_from_slice(&source[..bytes]);
    bytes
}
