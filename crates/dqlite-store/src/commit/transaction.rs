//! An open transaction: the file as its writer sees it, and the limits on its pages.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::{Changes, LargeChanges, Staged};
use super::written::Written;
use crate::checked_file::CheckedFile;
use crate::error::Error;
use crate::format::differences;
use crate::host::{DiskClaim, Host};
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page, zero_page};
use crate::state::State;

/// The most that a transaction in memory may change. Nodes drop messages of more than 500 MiB.
pub const MAX_TRANSACTION_BYTES: u64 = 400 << 20;

/// What a page counts against the limit: a frame of a WAL. The surplus leaves room for an entry's
/// head.
const FRAME_BYTES: u64 = PAGE_BYTES as u64 + 24;
/// Smaller transactions never lack memory, so that a full node can still delete data.
pub(crate) const SMALL_PAGES: usize = 256;
/// The size up to which [`Transaction::allow_small_growth`] lets a database grow.
const SMALL_DATABASE_PAGES: u32 = 256;
/// The number of pages that a transaction writes between two requests to the host for room.
const ROOM_INTERVAL_PAGES: usize = 64;

/// Returns true if one entry may have this many pages.
pub(crate) const fn fits_entry(pages: u64) -> bool {
    pages * FRAME_BYTES <= MAX_TRANSACTION_BYTES
}

/// The content of these pages before a transaction, where it can be read. SQLite has just read
/// them, so the cache usually has them.
fn old_pages(before: &State, numbers: &BTreeSet<u32>) -> BTreeMap<u32, Page> {
    let mut pages = BTreeMap::new();
    if numbers.len() > differences::MAX_PAGES {
        return pages;
    }

    for &number in numbers {
        if let Ok(Some(page)) = before.page(number) {
            pages.insert(number, page);
        }
    }
    pages
}

/// The file as the writer sees it. SQLite writes to it at the commit, when its cache is full, and
/// when it rolls back.
pub(crate) struct Transaction {
    base: State,
    /// What earlier transactions of the statement have done to `base`, if one of them has spilled.
    earlier: Option<LargeChanges>,
    /// Pages that differ from those before the transaction. The file has no holes: upstream cannot
    /// apply them.
    written: Written,
    page_count: u32,
    /// The change counter that SQLite writes in each commit with changes.
    change_counter: Option<u32>,
    /// Pages of earlier transactions of the same statement, which go into the same entry.
    earlier_pages: usize,
    /// The number of pages at which the host is asked for room again.
    next_room_check: usize,
    /// The transaction counts as growth if it makes the database larger than this.
    pages_without_growth: u32,
    allocation: DiskClaim,
}

impl Transaction {
    pub(crate) fn new(base: State) -> Self {
        Self {
            page_count: base.page_count(),
            pages_without_growth: base.page_count(),
            base,
            earlier: None,
            written: Written::Memory(BTreeMap::new()),
            change_counter: None,
            earlier_pages: 0,
            next_room_check: SMALL_PAGES,
            allocation: DiskClaim::default(),
        }
    }

    /// A further transaction of a statement.
    pub(crate) fn after(staged: &Staged) -> Self {
        let mut transaction = Self::new(staged.state().clone());
        match staged {
            Staged::Small(changes) => transaction.earlier_pages = changes.numbers.len(),
            Staged::Large(changes) => {
                transaction.page_count = changes.page_count();
                transaction.pages_without_growth = changes.page_count();
                transaction.earlier = Some(changes.clone());
            }
        }
        transaction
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

    /// The size of the written pages, with those of the statement's earlier transactions.
    pub(crate) fn statement_bytes(&self) -> u64 {
        let pages = self.earlier_pages + self.written.len();
        pages as u64 * PAGE_BYTES as u64 + self.earlier.as_ref().map_or(0, LargeChanges::bytes)
    }

    /// The pages by which the transaction has made its database larger.
    pub(crate) fn added_pages(&self) -> u32 {
        self.page_count.saturating_sub(self.base.page_count())
    }

    pub(crate) const fn has_spilled(&self) -> bool {
        matches!(self.written, Written::Spilled(_))
    }

    /// Keeps the written pages in this file from now on. After an error, nothing has changed.
    pub(crate) fn spill_to(&mut self, file: CheckedFile) -> Result<(), Error> {
        self.written.move_to(file)?;

        // The pages will not form one entry. The draft allocates their space at the commit.
        self.allocation = DiskClaim::default();
        Ok(())
    }

    /// [`Error::Damaged`] does not name the database yet.
    pub(crate) fn page(&self, number: u32) -> Result<Option<Page>, Error> {
        match self.written.get(number)? {
            Some(page) => Ok(Some(page)),
            None => self.page_before(number),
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
        let before = self.page_before(number).unwrap_or(None);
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
            self.written.remove(number);
            return Ok(());
        }
        if !self.written.contains(number) {
            self.check_limits(number, host)?;
        }

        // A full cache can make SQLite write page 12 before the pages 10 and 11 exist.
        for hole in self.page_count + 1..number {
            self.written.insert(hole, zero_page())?;
        }
        self.written.insert(number, page)?;
        self.page_count = self.page_count.max(number);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.written.truncate(page_count);
        self.page_count = self.page_count.min(page_count);
    }

    /// Returns the changes and SQLite's new change counter; `None` if SQLite has written nothing.
    pub(crate) fn commit(self) -> Result<Option<(Staged, u32)>, Error> {
        let Some(change_counter) = self.change_counter else {
            return Ok(None);
        };
        let first_page = self.page(1)?.expect("each database has a first page");
        debug_assert_eq!(header::page_count(&first_page), self.page_count);

        let staged = match (self.earlier, self.written) {
            (None, Written::Memory(pages)) => {
                let mut numbers: BTreeSet<u32> = pages.keys().copied().collect();
                if numbers.is_empty() {
                    // A write always goes through raft. Clients rely on that to confirm the leader.
                    numbers.insert(1);
                }
                Staged::Small(Changes {
                    old_pages: old_pages(&self.base, &numbers),
                    state: self.base.with(pages.into_iter(), self.page_count),
                    numbers,
                    allocation: self.allocation,
                    receipts: Vec::new(),
                })
            }
            (earlier, written) => {
                Staged::Large(LargeChanges::new(self.base, earlier, written, first_page))
            }
        };
        Ok(Some((staged, change_counter)))
    }

    fn page_before(&self, number: u32) -> Result<Option<Page>, Error> {
        match &self.earlier {
            Some(earlier) => earlier.page(number),
            None => self.base.page(number).map_err(Error::Damaged),
        }
    }

    /// Checks that the transaction may have this page, too.
    fn check_limits(&mut self, number: u32, host: &dyn Host) -> Result<(), Error> {
        // A page past the end also adds the holes before it.
        let added = number.saturating_sub(self.page_count).max(1) as usize;
        let pages = self.earlier_pages + self.written.len() + added;
        let bytes = pages as u64 * PAGE_BYTES as u64;
        let grows = self.page_count.max(number) > self.pages_without_growth;

        // A runaway statement must end before its spill has filled the disk.
        if self.has_spilled() {
            if self.is_room_check_due(pages) {
                host.check_own_room_for_draft(bytes, grows)?;
            }
            return Ok(());
        }

        if !fits_entry(pages as u64) {
            return Err(Error::TransactionTooLarge);
        }
        if number > self.pages_without_growth && !host.may_grow() {
            return Err(Error::GrowthForbidden);
        }

        let own_bytes = (self.written.len() + added) * PAGE_BYTES;
        host.claim_disk_space(&mut self.allocation, own_bytes as u64, grows)?;

        if self.is_room_check_due(pages) && !host.has_room(bytes, grows) {
            return Err(Error::LacksMemory);
        }
        Ok(())
    }

    const fn is_room_check_due(&mut self, pages: usize) -> bool {
        let is_due = pages >= self.next_room_check;
        if is_due {
            self.next_room_check = pages + ROOM_INTERVAL_PAGES;
        }
        is_due
    }
}
