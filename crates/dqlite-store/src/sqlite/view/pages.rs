//! Reads and writes the pages of a view.

use super::{Activity, Refusal, View};
use crate::error::{Error, in_database};
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};

impl View {
    pub(crate) fn page_count(&self) -> u32 {
        match (&self.activity, &self.state) {
            (Activity::Writing(transaction), _) => transaction.page_count(),
            (Activity::WritingPrivately(pages), _) => pages.page_count(),
            (_, Some(state)) => state.page_count(),
            (_, None) => self.database.committed().state.page_count(),
        }
    }

    /// Lends a page to SQLite until [`Self::unfetch`]. Returns `None` if SQLite must read the page
    /// instead.
    pub(crate) fn fetch(&mut self, number: u32) -> Result<Option<&Page>, Refusal> {
        // SQLite does not see the first page as it is stored.
        let page = self.page(number)?.filter(|_| number > 1);
        Ok(page.map(|page| &*self.fetched.push_mut(page)))
    }

    pub(crate) fn unfetch(&mut self, bytes: *const u8) {
        if let Some(index) = self.fetched.iter().rposition(|page| page.as_ptr() == bytes) {
            self.fetched.swap_remove(index);
        }
    }

    /// Copies a part of a page. Returns false if the file ends before the page.
    pub(crate) fn read(
        &mut self,
        number: u32,
        offset: usize,
        output: &mut [u8],
    ) -> Result<bool, Refusal> {
        let Some(page) = self.page(number)? else {
            return Ok(false);
        };
        output.copy_from_slice(&page[offset..offset + output.len()]);
        if number == 1 {
            header::show(&page, self.cache.change_counter, offset, output);
        }
        Ok(true)
    }

    fn page(&mut self, number: u32) -> Result<Option<Page>, Refusal> {
        self.check_not_dropped()?;
        self.cache.pages.insert(number);
        let page = match (&self.activity, &self.state) {
            (Activity::Writing(transaction), _) => transaction.page(number),
            (Activity::WritingPrivately(pages), _) => pages.page(number),
            (_, Some(state)) => state.page(number),
            (_, None) => return Err(Refusal::Gone),
        };
        page.map_err(|reason| self.fail(Error::Damaged(in_database(&self.database.name, &reason))))
    }

    pub(crate) fn write(&mut self, number: u32, page: &[u8; PAGE_BYTES]) -> Result<(), Refusal> {
        let written = match &mut self.activity {
            Activity::Writing(transaction) => transaction.write(number, page, &*self.store.host),
            Activity::WritingPrivately(pages) => pages.write(number, page, &*self.store.host),
            _ => return Err(Refusal::ReadOnly),
        };
        self.cache.pages.insert(number);
        written.map_err(|error| self.fail(error))
    }

    pub(crate) fn truncate(&mut self, page_count: u32) -> Result<(), Refusal> {
        match &mut self.activity {
            Activity::Writing(transaction) => transaction.truncate(page_count),
            Activity::WritingPrivately(pages) => pages.truncate(page_count),
            _ => return Err(Refusal::ReadOnly),
        }
        Ok(())
    }
}
