//! Collects pages into files, and reads them back.

use std::collections::BTreeMap;
use std::mem;

use crate::archive::Archive;
use crate::capture::{PAGE_BYTES, page_hash};
use crate::envelope::corrupt;
use crate::error::{Error, Result};
use crate::index::Database;
use crate::layout::{RECENT, pages_name};
use crate::record::{Contents, Extent};

/// The pages in one file.
pub(crate) const MAX_FILE_PAGES: u32 = 1024;

/// Fills files in `pages`, and hands each to `store`.
pub(crate) struct PageWriter<F> {
    store: F,
    /// The file that is being filled.
    name: String,
    pages: Vec<u8>,
    count: u32,
}

impl<F: FnMut(&str, &Contents) -> Result<()>> PageWriter<F> {
    pub(crate) const fn new(store: F) -> Self {
        Self {
            store,
            name: String::new(),
            pages: Vec::new(),
            count: 0,
        }
    }

    /// Adds a page and appends its location. `number` goes into the name of a new file.
    pub(crate) fn add(&mut self, number: u64, page: &[u8], to: &mut Vec<Extent>) -> Result<()> {
        if self.count == MAX_FILE_PAGES {
            self.flush()?;
        }
        if self.count == 0 {
            self.name = pages_name(number, fastrand::u64(..));
        }
        match to.last_mut() {
            Some(last) if last.file == self.name && last.first + last.count == self.count => {
                last.count += 1;
            }
            _ => to.push(Extent {
                file: self.name.clone(),
                first: self.count,
                count: 1,
            }),
        }
        self.pages.extend_from_slice(page);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        let (name, pages) = self.take();
        if pages.is_empty() {
            return Ok(());
        }
        let records = Vec::new();
        (self.store)(&name, &Contents { records, pages })
    }

    /// The pages that are not stored yet, and the name by which their locations refer to them.
    pub(crate) fn take(&mut self) -> (String, Vec<u8>) {
        self.count = 0;
        (mem::take(&mut self.name), mem::take(&mut self.pages))
    }
}

/// The page in a slot of a file, if it has the expected number and hash.
pub(crate) fn checked_page<'a>(
    name: &str,
    contents: &'a Contents,
    slot: u32,
    number: u32,
    hash: u64,
) -> Result<&'a [u8]> {
    let page = contents.page(slot);
    page.filter(|page| page_hash(number, page) == hash)
        .ok_or_else(|| corrupt(name, format_args!("it lacks the right page {number}")))
}

impl Archive {
    /// Visits each page of these databases once, in any order, after a check of its hash. The
    /// visitor gets the position of the database, the number of the page, and the page.
    pub(crate) fn read_pages(
        &self,
        databases: &[&Database],
        mut visit: impl FnMut(usize, u32, &[u8; PAGE_BYTES]) -> Result<()>,
    ) -> Result<()> {
        let mut wanted: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (position, database) in databases.iter().enumerate() {
            for (number, entry) in (1_u32..).zip(&database.pages) {
                let lost = || Error::Damaged(format!("no record has page {number}"));
                let (file, slot) = entry.location.as_ref().ok_or_else(lost)?;
                let page = (position, *slot, number, entry.hash);
                wanted.entry(file).or_default().push(page);
            }
        }
        // Recent files come first, because compaction deletes them soon.
        let mut names: Vec<String> = wanted.keys().map(|&name| name.to_owned()).collect();
        names.sort_by_key(|name| !name.starts_with(RECENT));
        for (name, contents) in self.read_all(&names) {
            let contents = contents?;
            for &(position, slot, number, hash) in &wanted[name.as_str()] {
                let page = checked_page(name, &contents, slot, number, hash)?;
                visit(position, number, page.try_into().expect("it is a page"))?;
            }
        }
        Ok(())
    }
}
