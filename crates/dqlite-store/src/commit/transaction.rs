//! The pages that an open transaction has written, and the limits on them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::error::Error;
use crate::host::{DiskClaim, Host};
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page, zero_page};
use crate::state::State;

/// The most that one transaction may change. Nodes drop messages of more than 500 MiB.
pub const MAX_TRANSACTION_BYTES: u64 = 400 << 20;

/// What a page counts against the limit: a frame of a WAL. The surplus leaves room for an entry's
/// head.
const FRAME_BYTES: u64 = PAGE_BYTES as u64 + 24;
/// Smaller transactions never lack memory, so that a full node can still delete data.
pub(crate) const SMALL_PAGES: usize = 256;
/// The size up to which [`Transaction::allow_small_growth`] lets a database grow.
const SMALL_DATABASE_PAGES: u32 = 256;
/// The host is asked for memory each time a transaction has written so many more pages.
const ROOM_INTERVAL_PAGES: usize = 64;

/// Returns true if one transaction may write so many pages.
pub(crate) const fn fits_entry(pages: u64) -> bool {
    pages * FRAME_BYTES <= MAX_TRANSACTION_BYTES
}

/// What one or more finished transactions have done.
pub(crate) struct Changes {
    pub(crate) state: State,
    /// The pages that differ from the state before, and all by which the database has grown.
    pub(crate) numbers: BTreeSet<u32>,
    pub(crate) claim: DiskClaim,
}

impl Changes {
    /// Changes that give `before` exactly these pages.
    pub(crate) fn whole(before: &State, pages: Vec<Page>) -> Self {
        let count = u32::try_from(pages.len()).expect("the pages fit into an entry");
        Self {
            state: before.with((1..).zip(pages), count),
            numbers: (1..=count).collect(),
            claim: DiskClaim::default(),
        }
    }

    /// The entry of these changes deletes the database.
    pub(crate) fn deletion() -> Self {
        Self::whole(&State::default(), vec![header::blank_of(0)])
    }

    /// Adds the changes that follow these.
    pub(crate) fn merge(&mut self, later: Self) {
        self.numbers.extend(later.numbers);
        self.state = later.state;
        self.claim.merge(later.claim);
    }

    /// The pages for the entry, in order. Those by which a later transaction of the batch has
    /// shrunk the database are left out.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &Page)> {
        let numbers = self.numbers.range(..=self.state.page_count());
        numbers.map(|&number| {
            // A checkpoint takes only committed pages out of memory, and these are not committed.
            let page = self.state.page_in_memory(number);
            (number, page.expect("no checkpoint has it yet"))
        })
    }
}

/// The file as the writer sees it. SQLite writes to it at the commit, when its cache is full, and
/// when it rolls back.
pub(crate) struct Transaction {
    base: State,
    /// Pages that differ from `base`. The file has no holes: upstream cannot apply them.
    written: BTreeMap<u32, Page>,
    page_count: u32,
    /// The change counter that SQLite writes in each commit with changes.
    change_counter: Option<u32>,
    /// Pages of earlier transactions of the same statement, which go into the same entry.
    earlier_pages: usize,
    /// With so many pages, the host is asked for memory again.
    next_room_check: usize,
    /// The transaction counts as growth if it makes the database larger than this.
    pages_without_growth: u32,
    claim: DiskClaim,
}

impl Transaction {
    pub(crate) fn new(base: State, earlier_pages: usize) -> Self {
        Self {
            page_count: base.page_count(),
            pages_without_growth: base.page_count(),
            base,
            written: BTreeMap::new(),
            change_counter: None,
            earlier_pages,
            next_room_check: SMALL_PAGES,
            claim: DiskClaim::default(),
        }
    }

    /// While the database is small, its new pages count as changed ones. So they may use the
    /// reserves of memory and disk.
    pub(crate) fn allow_small_growth(&mut self) {
        self.pages_without_growth = self.pages_without_growth.max(SMALL_DATABASE_PAGES);
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.page_count
    }

    pub(crate) fn written_pages(&self) -> usize {
        self.written.len()
    }

    pub(crate) fn page(&self, number: u32) -> io::Result<Option<Page>> {
        match self.written.get(&number) {
            Some(page) => Ok(Some(Page::clone(page))),
            None => self.base.page(number),
        }
    }

    /// A page that gets its old contents back is never refused, so a rollback cannot fail.
    pub(crate) fn write(
        &mut self,
        number: u32,
        bytes: &[u8; PAGE_BYTES],
        host: &dyn Host,
    ) -> Result<(), Error> {
        // A damaged page can be overwritten.
        let before = self.base.page(number).unwrap_or(None);
        let page = match &before {
            // SQLite counts each commit in the header. The counter stays with the view, so that
            // the first page is replicated only if something else in it has changed.
            Some(before) if number == 1 => {
                self.change_counter = Some(header::change_counter(bytes));
                header::stored(bytes, before)
            }
            _ => new_page(bytes),
        };

        // This precedes the limits, because SQLite rolls back by writing the old contents.
        if before.as_ref() == Some(&page) {
            self.written.remove(&number);
            return Ok(());
        }
        if !self.written.contains_key(&number) {
            self.check_limits(number, host)?;
        }

        // A full cache can make SQLite write page 12 before the pages 10 and 11 exist.
        for hole in self.page_count + 1..number {
            self.written.insert(hole, zero_page());
        }
        self.written.insert(number, page);
        self.page_count = self.page_count.max(number);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.written.retain(|number, _| *number <= page_count);
        self.page_count = self.page_count.min(page_count);
    }

    /// Returns the changes and SQLite's new change counter; `None` if SQLite has written nothing.
    pub(crate) fn commit(self) -> Option<(Changes, u32)> {
        let change_counter = self.change_counter?;

        let mut numbers: BTreeSet<u32> = self.written.keys().copied().collect();
        if numbers.is_empty() {
            // A write always goes through raft. Clients rely on that to confirm the leader.
            numbers.insert(1);
        }

        let state = self.base.with(self.written.into_iter(), self.page_count);
        debug_assert_eq!(header::page_count(state.first_page()), self.page_count);
        let changes = Changes {
            state,
            numbers,
            claim: self.claim,
        };
        Some((changes, change_counter))
    }

    /// Checks that the transaction may have this page, too.
    fn check_limits(&mut self, number: u32, host: &dyn Host) -> Result<(), Error> {
        // A page behind the end also adds the holes before it.
        let added = number.saturating_sub(self.page_count).max(1) as usize;
        let pages = self.earlier_pages + self.written.len() + added;

        if !fits_entry(pages as u64) {
            return Err(Error::TransactionTooLarge);
        }
        if number > self.pages_without_growth && !host.may_grow() {
            return Err(Error::GrowthForbidden);
        }

        let grows = self.page_count.max(number) > self.pages_without_growth;
        let own_bytes = (self.written.len() + added) * PAGE_BYTES;
        host.claim_disk_space(&mut self.claim, own_bytes as u64, grows)?;

        if pages >= self.next_room_check {
            self.next_room_check = pages + ROOM_INTERVAL_PAGES;
            if !host.has_room((pages * PAGE_BYTES) as u64, grows) {
                return Err(Error::LacksMemory);
            }
        }
        Ok(())
    }
}
