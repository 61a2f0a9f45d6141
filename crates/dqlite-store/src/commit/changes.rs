//! What finished transactions have done: small enough for an entry, or large.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::written::Written;
use crate::error::Error;
use crate::format::differences::{self, ChangedPage};
use crate::format::entry::{Entry, EntryForm};
use crate::format::trailer::Receipt;
use crate::host::DiskClaim;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::state::State;

/// The number of pages up to which an entry is always worth its differences.
const FEW_PAGES: usize = 64;
/// A larger entry has differences only if at least this part of its pages has an old content. A
/// bulk insert would pay for checksums and copies, and save next to nothing.
const OLD_PAGE_PARTS: usize = 4;

/// What SQLite has committed during one statement.
pub(crate) enum Staged {
    Small(Changes),
    Large(LargeChanges),
}

/// What one or more finished transactions have done, as a state in memory.
pub(crate) struct Changes {
    pub(crate) state: State,
    /// The pages that differ from the state before, and all by which the database has grown.
    pub(crate) numbers: BTreeSet<u32>,
    /// The content that some of these pages have in the state before. The entry has the other
    /// pages as a whole, so a member that has lost such a page gets it back.
    pub(crate) old_pages: BTreeMap<u32, Page>,
    pub(crate) allocation: DiskClaim,
    /// The requests that the changes commit, in their order.
    pub(crate) receipts: Vec<Receipt>,
}

/// The pages of the transactions of one statement, of which at least one has spilled.
///
/// A finished transaction never changes, because the next one may roll back to it. So each keeps
/// its own pages. The change feed, for example, writes its rows in a second transaction.
#[derive(Clone)]
pub(crate) struct LargeChanges {
    /// Has the pages that no transaction has written.
    base: State,
    /// The oldest first. Together they have all pages by which the database has grown.
    transactions: Vec<Arc<Written>>,
    first_page: Page,
}

impl Staged {
    /// The state that has the changes, or over which they lie.
    pub(crate) const fn state(&self) -> &State {
        match self {
            Self::Small(changes) => &changes.state,
            Self::Large(changes) => &changes.base,
        }
    }

    /// Adds the changes of the statement's next transaction.
    pub(crate) fn followed_by(self, later: Self) -> Self {
        match (self, later) {
            (Self::Small(mut earlier), Self::Small(later)) => {
                earlier.merge(later);
                Self::Small(earlier)
            }
            (Self::Small(earlier), Self::Large(mut later)) => {
                let pages = earlier.pages().map(|(number, page)| (number, page.clone()));
                let written = Written::Memory(pages.collect());
                later.transactions.insert(0, Arc::new(written));
                Self::Large(later)
            }
            // The later transaction has begun on the earlier changes, and includes them.
            (Self::Large(_), Self::Large(later)) => Self::Large(later),
            (Self::Large(_), Self::Small(_)) => unreachable!("large changes stay large"),
        }
    }
}

impl Changes {
    /// Changes that give `before` exactly these pages.
    pub(crate) fn whole(before: &State, pages: Vec<Page>) -> Self {
        let count = u32::try_from(pages.len()).expect("the pages fit into an entry");
        Self {
            state: before.with((1..).zip(pages), count),
            numbers: (1..=count).collect(),
            old_pages: BTreeMap::new(),
            allocation: DiskClaim::default(),
            receipts: Vec::new(),
        }
    }

    /// The entry of these changes deletes the database.
    pub(crate) fn deletion() -> Self {
        Self::whole(&State::default(), vec![header::blank_of(0)])
    }

    /// Adds the changes that follow these.
    pub(crate) fn merge(&mut self, mut later: Self) {
        // A difference applies to the state before the entry, so the first old content counts.
        for number in later.numbers {
            let is_first_change = self.numbers.insert(number);
            match later.old_pages.remove(&number) {
                Some(old) if is_first_change => drop(self.old_pages.insert(number, old)),
                Some(_) => {}
                None => drop(self.old_pages.remove(&number)),
            }
        }

        self.state = later.state;
        self.allocation.merge(later.allocation);
        self.receipts.append(&mut later.receipts);
    }

    /// The entry of these changes.
    pub(crate) fn entry(&self, database: &[u8], form: EntryForm) -> Entry {
        if form == EntryForm::WholePages || !self.is_worth_differences() {
            return Entry::new(database, self.pages());
        }

        let mut pages = Vec::with_capacity(self.numbers.len());
        for (number, new) in self.pages() {
            let old = self.old_pages.get(&number);
            pages.push(ChangedPage { number, old, new });
        }
        Entry::differences(database, &pages)
    }

    /// Only SQLite's transactions have old pages. So a deletion, a restore and the pieces of a
    /// draft keep upstream's form.
    fn is_worth_differences(&self) -> bool {
        let (pages, old_pages) = (self.numbers.len(), self.old_pages.len());
        let saves_enough = pages <= FEW_PAGES || old_pages >= pages / OLD_PAGE_PARTS;
        old_pages > 0 && saves_enough && pages <= differences::MAX_PAGES
    }

    /// The pages for the entry, in order. Those by which a later transaction of the commit group
    /// has shrunk the database are left out.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &Page)> {
        let numbers = self.numbers.range(..=self.state.page_count());
        numbers.map(|&number| {
            // A checkpoint takes only committed pages out of memory, and these are not committed.
            let page = self.state.page_in_memory(number);
            (number, page.expect("no checkpoint has it yet"))
        })
    }
}

impl LargeChanges {
    /// The `earlier` changes of a statement, and then a transaction that has left this first page.
    pub(super) fn new(
        base: State,
        earlier: Option<Self>,
        written: Written,
        first_page: Page,
    ) -> Self {
        let mut transactions = earlier.map_or_else(Vec::new, |earlier| earlier.transactions);
        transactions.push(Arc::new(written));
        Self {
            base,
            transactions,
            first_page,
        }
    }

    /// Frees the old state, which may be much of a node's memory. Only written pages remain.
    pub(crate) fn forget_base(&mut self) {
        self.base = State::default();
    }

    pub(crate) const fn first_page(&self) -> &Page {
        &self.first_page
    }

    pub(crate) fn page_count(&self) -> u32 {
        header::page_count(&self.first_page)
    }

    /// At most this many bytes have changed.
    pub(crate) fn bytes(&self) -> u64 {
        let pages: usize = self.transactions.iter().map(|written| written.len()).sum();
        pages as u64 * PAGE_BYTES as u64
    }

    /// The lowest changed page after this one.
    pub(crate) fn next_after(&self, number: u32) -> Option<u32> {
        let candidates = self.transactions.iter();
        let next = candidates.filter_map(|it| it.next_after(number)).min()?;
        (next <= self.page_count()).then_some(next)
    }

    /// The newest content of a page; `None` if no transaction has written it.
    pub(crate) fn written_page(&self, number: u32) -> Result<Option<Page>, Error> {
        for written in self.transactions.iter().rev() {
            if let Some(page) = written.get(number)? {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// A page of the database after these changes; `None` past the end.
    pub(crate) fn page(&self, number: u32) -> Result<Option<Page>, Error> {
        if number > self.page_count() {
            return Ok(None);
        }
        match self.written_page(number)? {
            Some(page) => Ok(Some(page)),
            None => self.base.page(number).map_err(Error::Damaged),
        }
    }
}
