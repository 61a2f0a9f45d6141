//! A hidden database that collects pages, so that one small entry can then publish all of them.
//!
//! ```text
//! draft := database │ pages │ pages │ … │ database := draft │ its first page
//! (a reference)       (ordinary entries)  (a reference)       (an ordinary entry)
//! ```
//!
//! A large commit and a large restore use a draft. The restore begins with an empty one.
//!
//! 1. Only the last reference changes the database. So each earlier failure is a refusal.
//! 2. Each entry has a first page with the size of the draft, because followers take the size from
//!    there. The real first page comes last. Until then the draft looks like a database without a
//!    schema.
//! 3. A draft lives only as long as its author. [`Store::lead`](crate::Store::lead) deletes those
//!    of former leaders.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::exclusive::{Exclusive, check_memory};
use crate::commit::outcome::Commit;
use crate::commit::transaction::SMALL_PAGES;
use crate::error::Error;
use crate::format::trailer::Receipt;
use crate::host::Interrupt;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::store::{FIRST_DRAFT, Shared};

/// With its first page, a piece is still a small transaction, which never lacks memory.
const MAX_PIECE_PAGES: usize = SMALL_PAGES - 2;

/// No method waits for raft. The author waits for the commits that they return.
pub(crate) struct Draft {
    store: Arc<Shared>,
    hidden: Exclusive,
    /// The pieces that may not be committed yet, with their numbers of pages.
    pieces: VecDeque<(Commit, usize)>,
}

impl Draft {
    /// Takes the first hidden database that nobody uses. Its former draft may not be deleted yet,
    /// so wait for [`Self::last_commit`] first.
    ///
    /// Most drafts get [`FIRST_DRAFT`], whose pages a reference takes away.
    pub(crate) fn lock(store: &Arc<Shared>, interrupt: &dyn Interrupt) -> Result<Self, Error> {
        let mut name = FIRST_DRAFT.to_owned();
        let mut number = 1;
        loop {
            match Exclusive::lock(store, &name, Duration::ZERO, interrupt) {
                Err(Error::Busy) => {}
                locked => {
                    return Ok(Self {
                        store: Arc::clone(store),
                        hidden: locked?,
                        pieces: VecDeque::new(),
                    });
                }
            }

            number += 1;
            name = [FIRST_DRAFT, number.to_string().as_bytes()].concat();
        }
    }

    /// The commit of the draft's last entry, unless that is committed already.
    pub(crate) fn last_commit(&self) -> Option<Commit> {
        self.hidden.last_commit()
    }

    /// Begins with the committed pages of a database, if that has any.
    pub(crate) fn copy(&self, database: &Exclusive) -> Result<Option<Commit>, Error> {
        if database.stored_tip().is_none() {
            return Ok(None);
        }
        self.hidden
            .publish_reference(database.name(), None)
            .map(Some)
    }

    /// How many pages a piece should have.
    pub(crate) fn piece_pages(&self) -> usize {
        (self.window_pages() / 2).clamp(1, MAX_PIECE_PAGES)
    }

    /// Replicates a piece, whose pages are in ascending order. The last piece brings the `first`
    /// page. Returns a commit that must end before the next piece.
    pub(crate) fn append(
        &mut self,
        mut pages: Vec<(u32, Page)>,
        first: Option<Page>,
        grows: bool,
    ) -> Result<Option<Commit>, Error> {
        let first = first.unwrap_or_else(|| {
            let last_number = pages.last().map_or(0, |(number, _)| *number);
            header::blank_of(self.hidden.page_count().max(last_number))
        });
        let (page_count, piece_pages) = (header::page_count(&first), pages.len());
        pages.push((1, first));

        // The allocation of a piece is checked against the last measurement of the disk.
        let host = &*self.store.host;
        host.measure_page_file_room();
        check_memory(host, pages.len(), grows)?;
        let allocation = host.allocate_piece((pages.len() * PAGE_BYTES) as u64, grows)?;

        let commit = self
            .hidden
            .append_allocated(pages, page_count, allocation)?;
        self.pieces.push_back((commit, piece_pages));

        // Commit groups are committed in order, so only the last of the oldest pieces is awaited.
        let mut awaited = None;
        while self.pieces.iter().map(|(_, pages)| pages).sum::<usize>() >= self.window_pages() {
            awaited = self.pieces.pop_front().map(|(commit, _)| commit);
        }
        Ok(awaited)
    }

    /// Gives a database the pages of the draft. Wait for [`Self::last_commit`] first: entries of
    /// two databases have no order of their own, so the reference could overtake the last pages.
    pub(crate) fn swap_into(
        &self,
        database: &Exclusive,
        receipt: Option<Receipt>,
    ) -> Result<Commit, Error> {
        assert!(self.last_commit().is_none(), "pages are on their way");
        database.publish_reference(self.hidden.name(), receipt)
    }

    fn window_pages(&self) -> usize {
        let pages = self.store.settings.draft_window_bytes / PAGE_BYTES as u64;
        usize::try_from(pages).unwrap_or(usize::MAX).max(1)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        self.hidden.discard();
    }
}
