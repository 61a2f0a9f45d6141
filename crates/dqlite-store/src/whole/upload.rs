//! Receives the pages of a SQLite file, and then makes them the content of a database.
//!
//! A small file becomes one entry. A large one is replicated as it arrives, into a [`Draft`].

use super::draft::Draft;
use super::exclusive::{Exclusive, IfExists, TargetDatabase, Transfer};
use crate::commit::outcome::Commit;
use crate::error::Error;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;

/// A file on its way into a database. If it is dropped before its end, nothing has changed.
pub struct Upload<'a> {
    target: TargetDatabase<'a>,
    existing: IfExists,
    page_count: u32,
    received_pages: u32,
    /// The received pages; only the first one if the draft has the others.
    kept: State,
    /// Present for [`Transfer::Reference`].
    draft: Option<Draft>,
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

        let mut draft = None;
        if transfer == Transfer::Reference {
            let locked = draft.insert(Draft::lock(&target.store.shared, target.interrupt)?);
            wait_for(locked.last_commit())?;
        }
        Ok(Self {
            target,
            existing,
            page_count,
            received_pages: 0,
            kept: State::default(),
            draft,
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

        // A larger piece could lack memory.
        let piece_pages = self.draft.as_ref().map_or(pages.len(), Draft::piece_pages);
        for piece in pages.chunks(piece_pages) {
            self.push_piece(piece)?;
        }
        Ok(())
    }

    fn push_piece(&mut self, pages: &[[u8; PAGE_BYTES]]) -> Result<(), Error> {
        let mut piece = Vec::new();
        for page in pages.iter().map(new_page) {
            self.received_pages += 1;
            if self.draft.is_some() && self.received_pages > 1 {
                piece.push((self.received_pages, page));
            } else {
                self.kept.push(page);
            }
        }

        let first_page = self.is_complete().then(|| self.first_page());
        let Some(draft) = &mut self.draft else {
            return Ok(());
        };

        // The client sends faster than raft commits, so its pages would fill the memory.
        let target = self.target;
        target.store.shared.host.pace_draft(target.interrupt);
        wait_for(draft.append(piece, first_page, true)?)
    }

    /// Replaces the database. All pages must have arrived.
    pub fn finish(self) -> Result<(), Error> {
        self.lock()?.finish()
    }

    /// The first half of [`Self::finish`]: takes the write lock, and waits for earlier commits.
    pub fn lock(self) -> Result<LockedUpload<'a>, Error> {
        assert!(self.is_complete(), "pages are missing");

        // The database is locked only after this wait, so that its writers are not kept waiting.
        wait_for(self.draft.as_ref().and_then(Draft::last_commit))?;

        Ok(LockedUpload {
            exclusive: self.target.lock_for(self.existing)?,
            upload: self,
        })
    }

    /// The first page of the file, as it is stored.
    fn first_page(&self) -> Page {
        header::replacing(self.kept.first_page(), self.page_count, &header::blank())
    }
}

/// A complete upload with the write lock. The committed state is the one that it will replace.
pub struct LockedUpload<'a> {
    exclusive: Exclusive,
    upload: Upload<'a>,
}

impl LockedUpload<'_> {
    /// Replaces the database. Fails if the lock was lost with the leadership.
    pub fn finish(self) -> Result<(), Error> {
        let Self { exclusive, upload } = &self;
        let Some(draft) = &upload.draft else {
            return exclusive.write(upload.target.name.as_bytes(), &upload.kept);
        };

        exclusive.state_to_replace()?;
        exclusive.finish_reference(&draft.swap_into(exclusive, None)?)
    }
}

/// Waits for an entry of the draft. Whatever its outcome, the database has not changed.
fn wait_for(commit: Option<Commit>) -> Result<(), Error> {
    match commit {
        Some(commit) => commit.wait().map_err(|_| Error::NotLeader),
        None => Ok(()),
    }
}
