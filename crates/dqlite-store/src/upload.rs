//! Receives the pages of a SQLite file, and then makes them the content of a database.
//!
//! A small file becomes one entry. A large one is replicated as it arrives, in ordinary entries of
//! the database [`STAGING`]; the last entry moves that to its name.

use std::iter;

use crate::error::Error;
use crate::exclusive::{Exclusive, IfExists, Target, Transfer};
use crate::header;
use crate::state::{PAGE_BYTES, State, new_page};
use crate::store::STAGING;
use crate::transaction::Changes;

/// A file on its way into a database. If it is dropped before its end, nothing has changed.
pub struct Upload<'a> {
    target: Target<'a>,
    existing: IfExists,
    page_count: u32,
    received: State,
    /// Present for [`Transfer::Reference`]. So large uploads take turns.
    staging: Option<Exclusive>,
}

impl<'a> Upload<'a> {
    /// Prepares for a file of this size.
    pub fn begin(
        target: Target<'a>,
        bytes: u64,
        existing: IfExists,
        transfer: Transfer,
    ) -> Result<Self, Error> {
        let page_count = u32::try_from(bytes / PAGE_BYTES as u64).ok();
        let page_count = page_count
            .filter(|count| *count > 0 && bytes.is_multiple_of(PAGE_BYTES as u64))
            .ok_or(Error::BadFile("no database has the size of the file"))?;
        target.check(existing)?;
        let staging = (transfer == Transfer::Reference).then(|| target.lock(STAGING));
        Ok(Self {
            target,
            existing,
            page_count,
            received: State::default(),
            staging: staging.transpose()?,
        })
    }

    /// Returns true if all pages have arrived.
    pub fn is_complete(&self) -> bool {
        self.received.page_count() == self.page_count
    }

    /// Adds the next pages.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let (before, (pages, rest)) = (self.received.page_count(), bytes.as_chunks());
        if pages.is_empty() || !rest.is_empty() || pages.len() > (self.page_count - before) as usize
        {
            return Err(Error::BadFile("the pages do not fit the size of the file"));
        }
        if before == 0 {
            header::check_file(&pages[0], self.page_count).map_err(Error::BadFile)?;
        }
        if !self.target.store.shared.host.may_grow() {
            return Err(Error::GrowthForbidden);
        }
        for page in pages {
            self.received.push(new_page(page));
        }
        match &self.staging {
            Some(staging) => staging.append(self.staged_since(before)),
            None => Ok(()),
        }
    }

    /// Replaces the database. All pages must have arrived.
    pub fn finish(self) -> Result<(), Error> {
        assert!(self.is_complete(), "pages are missing");
        let Some(staging) = &self.staging else {
            return self.target.lock_for(self.existing)?.write(&self.received);
        };
        staging.settle()?;
        self.target.lock_for(self.existing)?.refer_to(STAGING)
    }

    /// Until its last pages, the staged database is a valid one without a schema.
    fn staged_since(&self, before: u32) -> Changes {
        let count = self.received.page_count();
        let mut first = header::blank_of(count);
        if self.is_complete() {
            first = header::replacing(self.received.first_page(), count, &first);
        }
        Changes {
            state: self.received.with(iter::once((1, first)), count),
            numbers: iter::once(1).chain(before + 1..=count).collect(),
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
