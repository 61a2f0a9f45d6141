//! Reads and writes the pages of a view.

use super::{Activity, Refusal, View};
use crate::commit::changes::Staged;
use crate::error::{Error, in_database};
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::state::fingerprint::Fingerprint;

impl View {
    pub(crate) fn page_count(&self) -> u32 {
        match (&self.activity, &self.staged, &self.state) {
            (Activity::Writing(transaction, _), ..) => transaction.page_count(),
            (Activity::WritingPrivately(pages), ..) => pages.page_count(),
            (_, Some(Staged::Large(changes)), _) => changes.page_count(),
            (.., Some(state)) => state.page_count(),
            (.., None) => self.database.committed().state.page_count(),
        }
    }

    /// Lends a page to SQLite until [`Self::unfetch`]. Returns `None` if SQLite must read the page
    /// instead.
    pub(crate) fn fetch(&mut self, number: u32) -> Result<Option<&Page>, Refusal> {
        let Some(page) = self.page(number)? else {
            return Ok(None);
        };
        // SQLite does not see the first page as it is stored.
        if number == 1 {
            return Ok(None);
        }

        // The view holds the page, because the block cache could drop it while SQLite reads it.
        Ok(Some(self.fetched.push_mut(page)))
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
        self.cache.insert(number);

        let page = match (&self.activity, &self.state) {
            (Activity::Writing(transaction, _), _) => transaction.page(number),
            (Activity::WritingPrivately(pages), _) => pages.page(number),
            (_, Some(_)) => self.page_before_write(number),
            (_, None) => return Err(Refusal::Gone),
        };
        page.map_err(|error| self.fail_to_read(error))
    }

    /// See [`Connection::fingerprint`](crate::Connection::fingerprint).
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        Fingerprint::of(self.state.as_ref()?, self.cache.exact_pages.as_ref()?)
    }

    /// See [`Connection::adopt_reads`](crate::Connection::adopt_reads).
    pub(crate) fn adopt_reads(&mut self, reads: &Fingerprint) -> bool {
        if !self
            .state
            .as_ref()
            .is_some_and(|state| reads.matches(state))
        {
            return false;
        }

        // A rival can still commit before the first write. The upgrade must then compare these.
        for adopted in reads.pages.numbers() {
            self.cache.insert(adopted);
        }
        true
    }

    /// A page without the changes of the open transaction.
    pub(crate) fn page_before_write(&self, number: u32) -> Result<Option<Page>, Error> {
        match (&self.staged, &self.state) {
            (Some(Staged::Large(changes)), _) => changes.page(number),
            (_, Some(state)) => state.page(number).map_err(Error::Damaged),
            (_, None) => Ok(None),
        }
    }

    /// Like [`Self::fail`], but names the database of a damaged page.
    pub(crate) fn fail_to_read(&mut self, error: Error) -> Refusal {
        match error {
            Error::Damaged(reason) => {
                self.fail(Error::Damaged(in_database(&self.database.name, &reason)))
            }
            other => self.fail(other),
        }
    }

    pub(crate) fn write(&mut self, number: u32, page: &[u8; PAGE_BYTES]) -> Result<(), Refusal> {
        debug_assert!(
            !self.has_open_write()
                || self.is_writing()
                || self.is_parking
                || self.has_lost_leadership(),
            "only the holder of the write lock writes to the tip"
        );

        let written = match &mut self.activity {
            Activity::Writing(transaction, spilling) => {
                spilling.write(&self.store, transaction, number, page)
            }
            Activity::WritingPrivately(pages) => pages.write(number, page, &*self.store.host),
            _ => return Err(Refusal::ReadOnly),
        };

        if let Activity::Writing(transaction, _) = &self.activity {
            self.progress.set_written(transaction.statement_bytes());
        }

        // SQLite keeps a written page in its cache, and can read it later without asking.
        self.cache.insert(number);
        written.map_err(|error| self.fail(error))
    }

    /// Returns false if the private pages in SQLite's cache have grown beyond a limit.
    pub(crate) fn resize_private_cache(&mut self, old_bytes: usize, new_bytes: usize) -> bool {
        match &mut self.activity {
            Activity::WritingPrivately(pages) => pages.resize_cache(old_bytes, new_bytes),
            _ => true,
        }
    }

    pub(crate) fn truncate(&mut self, page_count: u32) -> Result<(), Refusal> {
        match &mut self.activity {
            Activity::Writing(transaction, _) => transaction.truncate(page_count),
            Activity::WritingPrivately(pages) => pages.truncate(page_count),
            _ => return Err(Refusal::ReadOnly),
        }
        Ok(())
    }
}
