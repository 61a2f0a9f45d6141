//! Receives the pages of a SQLite file, and then makes them the content of a database.
//!
//! A small file becomes one entry. A large one is replicated as it arrives, in ordinary entries of
//! the database [`STAGING`]; the last entry moves that to its name.

use super::exclusive::{Exclusive, IfExists, TargetDatabase, Transfer};
use crate::error::Error;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;
use crate::store::STAGING;

/// A file on its way into a database. If it is dropped before its end, nothing has changed.
pub struct Upload<'a> {
    target: TargetDatabase<'a>,
    existing: IfExists,
    page_count: u32,
    received_pages: u32,
    /// The received pages; only the first one if the others are staged.
    kept: State,
    /// Present for [`Transfer::Reference`]. So large uploads take turns.
    staging: Option<Exclusive>,
}

impl<'a> Upload<'a> {
    /// Prepares for a file of this size.
    pub fn begin(
        target: TargetDatabase<'a>,
        bytes: u64,
        existing: IfExists,
        transfer: Transfer,
    ) -> Result<Self, Error> {
        let page_count = match u32::try_from(bytes / PAGE_BYTES as u64) {
            Ok(count) if count > 0 && bytes.is_multiple_of(PAGE_BYTES as u64) => count,
            _ => return Err(Error::BadFile("no database has the size of the file")),
        };

        // This only saves a useless transfer. The check that counts is made under the write lock.
        target.check(existing)?;

        let staging = match transfer {
            Transfer::Entry => None,
            Transfer::Reference => Some(target.lock(STAGING)?),
        };
        Ok(Self {
            target,
            existing,
            page_count,
            received_pages: 0,
            kept: State::default(),
            staging,
        })
    }

    /// Returns true if all pages have arrived.
    pub fn is_complete(&self) -> bool {
        self.received_pages == self.page_count
    }

    /// Adds the next pages.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let (pages, rest) = bytes.as_chunks();
        let missing_pages = (self.page_count - self.received_pages) as usize;
        if pages.is_empty() || !rest.is_empty() || pages.len() > missing_pages {
            return Err(Error::BadFile("the pages do not fit the size of the file"));
        }
        if self.received_pages == 0 {
            header::check_file(&pages[0], self.page_count).map_err(Error::BadFile)?;
        }

        let mut staged = Vec::new();
        for page in pages.iter().map(new_page) {
            self.received_pages += 1;
            if self.staging.is_some() && self.received_pages > 1 {
                staged.push((self.received_pages, page));
            } else {
                self.kept.push(page);
            }
        }

        let Some(staging) = &self.staging else {
            return Ok(());
        };
        // Followers take the size of a database from its first page, so each entry has one.
        staged.push((1, self.staged_first_page()));
        staging.append(staged, self.received_pages).map(drop)
    }

    /// Replaces the database. All pages must have arrived.
    pub fn finish(self) -> Result<(), Error> {
        // The database is locked only after this wait, so that its writers are not kept waiting.
        if let Some(staging) = &self.staging {
            staging.wait_for_tip()?;
        }

        let exclusive = self.target.lock_for(self.existing)?;
        self.replace(&exclusive)
    }

    /// Replaces the database, whose write lock the caller has.
    pub(crate) fn replace(&self, exclusive: &Exclusive) -> Result<(), Error> {
        assert!(self.is_complete(), "pages are missing");
        let Some(staging) = &self.staging else {
            return exclusive.write(self.target.name.as_bytes(), &self.kept);
        };

        // A reference takes the committed pages. Entries of two databases have no order of their
        // own, so without the wait the reference could overtake the last pages.
        staging.wait_for_tip()?;
        exclusive.refer_to(STAGING)
    }

    /// Until its last pages, the staged database is a valid one without a schema.
    fn staged_first_page(&self) -> Page {
        let blank = header::blank_of(self.received_pages);
        if self.is_complete() {
            header::replacing(self.kept.first_page(), self.page_count, &blank)
        } else {
            blank
        }
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if let Some(staging) = &self.staging {
            // Discarding fails only if leadership has ended, and then the next leader discards the
            // upload.
            let _ = staging.discard();
        }
    }
}
