//! Pages that a connection has written without the write lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::commit::transaction::Transaction;
use crate::error::Error;
use crate::host::Host;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sqlite::limits::memory::Charge;
use crate::state::State;

/// The work on private pages is done twice, so a larger transaction takes the write lock.
const MAX_BYTES: u64 = 16 << 20;
/// The part of SQLite's cache that does not count, so that small writes go on when the budget is
/// used up.
const FREE_CACHE_BYTES: usize = 512 << 10;

/// The private pages of all connections of the process. Each session has some memory without a
/// grant, so the limit of a session does not keep many sessions from filling the node.
static ALL_BYTES: AtomicU64 = AtomicU64::new(0);

/// A [`Transaction`] that cannot be committed, and never spills: this type has no way to either.
pub(crate) struct PrivatePages {
    transaction: Transaction,
    /// The pages count for the memory of the session.
    charge: Charge,
    /// How much the private writes have added to SQLite's cache. SQLite writes a changed page to
    /// the file only if its cache is full, and a client can set `cache_size` and `cache_spill`.
    cache_bytes: usize,
    /// The most for [`ALL_BYTES`].
    budget_bytes: u64,
    /// The part of [`ALL_BYTES`] that these pages are.
    counted_bytes: u64,
}

impl PrivatePages {
    pub(crate) fn new(base: State, budget_bytes: u64) -> Self {
        Self {
            transaction: Transaction::new(base),
            charge: Charge::default(),
            cache_bytes: 0,
            budget_bytes,
            counted_bytes: 0,
        }
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.transaction.page_count()
    }

    pub(crate) fn page(&self, number: u32) -> Result<Option<Page>, Error> {
        self.transaction.page(number)
    }

    /// Only a write that adds a page is refused, so a rollback cannot fail.
    pub(crate) fn write(
        &mut self,
        number: u32,
        bytes: &[u8; PAGE_BYTES],
        host: &dyn Host,
    ) -> Result<(), Error> {
        let before = self.transaction.written_pages();
        self.transaction.write(number, bytes, host)?;
        let after = self.transaction.written_pages();
        let fits = self.count();
        if after <= before {
            return Ok(());
        }

        if !fits || !self.charge.resize(after * PAGE_BYTES) {
            return Err(Error::LacksMemory);
        }
        Ok(())
    }

    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.transaction.truncate(page_count);
        self.count();
    }

    /// Counts how a statement has changed the size of SQLite's cache. Returns false if the cache
    /// has grown beyond a limit.
    pub(crate) fn resize_cache(&mut self, old_bytes: usize, new_bytes: usize) -> bool {
        let counted_before = self.counted_bytes;
        self.cache_bytes = (self.cache_bytes + new_bytes).saturating_sub(old_bytes);

        let fits = self.count();
        fits || self.counted_bytes <= counted_before
    }

    /// Brings [`ALL_BYTES`] up to date. Returns true if both limits hold.
    fn count(&mut self) -> bool {
        let cache_bytes = self.cache_bytes.saturating_sub(FREE_CACHE_BYTES);
        let bytes = (self.transaction.written_pages() * PAGE_BYTES + cache_bytes) as u64;

        // The sum wraps, so this also subtracts.
        let change = bytes.wrapping_sub(self.counted_bytes);
        self.counted_bytes = bytes;
        let all_bytes = ALL_BYTES.fetch_add(change, Relaxed).wrapping_add(change);

        bytes <= MAX_BYTES && all_bytes <= self.budget_bytes
    }
}

impl Drop for PrivatePages {
    fn drop(&mut self) {
        ALL_BYTES.fetch_sub(self.counted_bytes, Relaxed);
    }
}
