//! What SQLite remembers between transactions, and when it must forget that. PURE.

use std::mem;

use crate::state::fingerprint::PageSet;
use crate::state::read_set::ReadSet;

/// Describes the page cache and the schema of one connection.
#[derive(Default)]
pub(crate) struct CacheTracker {
    /// The number of the state in the cache, apart from staged changes.
    pub(crate) number: Option<u64>,
    /// SQLite empties its page cache when it finds another counter. SQLite compares only with the
    /// last counter, so each view counts for itself, and an overflow does no harm.
    pub(crate) change_counter: u32,
    /// All pages that SQLite has got since it has last emptied the cache. SQLite does not ask for a
    /// cached page again, so this set is all that is known of the reads of a transaction.
    pub(crate) pages: ReadSet,
    /// The same pages, if the connection's transactions may move to another node.
    pub(crate) exact_pages: Option<PageSet>,
    /// The client watches `PRAGMA data_version`, which changes whenever the cache is emptied.
    pub(crate) has_data_version: bool,
    /// The cache has pages of a preview, in place of the state with `number`.
    has_preview: bool,
    /// The schema may come from a lost state. The same schema version can come back with another
    /// meaning.
    has_stale_schema: bool,
}

/// Why SQLite begins to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Statement,
    /// A statement that will ask for the write lock.
    Write,
    /// A deferred transaction, which may be upgraded if it has read no page that changes meanwhile.
    Transaction,
    /// A transaction moves to another state. What it has read so far still counts.
    Upgrade,
}

impl CacheTracker {
    pub(crate) fn new(has_exact_pages: bool) -> Self {
        Self {
            exact_pages: has_exact_pages.then(PageSet::default),
            ..Self::default()
        }
    }

    /// Call this for each page that SQLite gets or writes.
    pub(crate) fn insert(&mut self, number: u32) {
        self.pages.insert(number);
        if let Some(exact_pages) = &mut self.exact_pages {
            exact_pages.insert(number);
        }
    }

    /// Call this before SQLite begins to read the state with this number.
    pub(crate) fn begin(&mut self, number: u64, purpose: Purpose) {
        let is_outdated = mem::take(&mut self.has_preview) || self.number != Some(number);
        self.number = Some(number);

        // With an empty cache, SQLite must ask for each page that the transaction reads. The pages
        // of earlier statements would else count as read, and make an upgrade fail more often.
        let wants_exact_pages = purpose == Purpose::Transaction && !self.has_data_version;
        if !is_outdated && !wants_exact_pages {
            return;
        }

        self.empty_cache();
        if purpose != Purpose::Upgrade {
            self.pages.clear();
            if let Some(exact_pages) = &mut self.exact_pages {
                *exact_pages = PageSet::default();
            }
        }
    }

    /// Call this before SQLite begins to read a preview. What it has read so far still counts.
    pub(crate) const fn begin_preview(&mut self) {
        self.has_preview = true;
        self.empty_cache();
    }

    /// Call this if SQLite has seen a state from which the next one may not descend.
    pub(crate) const fn forget(&mut self) {
        self.number = None;
        self.has_stale_schema = true;
    }

    /// Returns true once if SQLite must forget its schema.
    pub(crate) fn take_stale_schema(&mut self) -> bool {
        mem::take(&mut self.has_stale_schema)
    }

    const fn empty_cache(&mut self) {
        // The step is 2, because SQLite may remember the next value after a failed commit.
        self.change_counter = self.change_counter.wrapping_add(2);
    }
}
