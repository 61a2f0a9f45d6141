//! The rowid counters of one database during one leadership. PURE.
//!
//! Two concurrent transactions on one state would get the same rowid from SQLite. So they reserve
//! their ids here. Every writer reports its inserts, because a concurrent transaction does not see
//! the rows that are newer than its state.

use std::collections::BTreeMap;

/// Without concurrent transactions, the counters of more tables are forgotten.
const MAX_TABLES: usize = 4096;
/// A statement must not run out of ids, so a table with larger ids gets none from its counter.
const MAX_ROWID: i64 = i64::MAX - (1 << 40);

#[derive(Default)]
pub(crate) struct Rowids {
    tables: BTreeMap<Box<[u8]>, Counter>,
    /// The number of concurrent transactions that do not have the write lock yet.
    transactions: usize,
}

#[derive(Default)]
pub(crate) struct Counter {
    /// The largest id that was inserted or handed out.
    largest: i64,
    reserved: BTreeMap<i64, Reservation>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reservation {
    Open,
    /// A writer has inserted this id. The row may be gone, but AUTOINCREMENT never reuses an id.
    Taken,
}

impl Rowids {
    /// `is_settled` is true if a new state has all inserted rows. The first transaction then needs
    /// no counter, so a lone client gets the ids that SQLite would give.
    pub(crate) fn begin_transaction(&mut self, is_settled: impl FnOnce() -> bool) {
        if self.transactions == 0 && is_settled() {
            self.tables.clear();
        }
        self.transactions += 1;
    }

    pub(crate) const fn end_transaction(&mut self) {
        self.transactions -= 1;
    }

    pub(crate) const fn has_transactions(&self) -> bool {
        self.transactions > 0
    }

    pub(crate) fn with_counter<T>(
        &mut self,
        table: &[u8],
        work: impl FnOnce(&mut Counter) -> T,
    ) -> T {
        if let Some(counter) = self.tables.get_mut(table) {
            return work(counter);
        }
        if self.tables.len() >= MAX_TABLES && self.transactions == 0 {
            self.tables.clear();
        }
        work(self.tables.entry(table.into()).or_default())
    }
}

impl Counter {
    /// Records an insert under the write lock.
    pub(crate) fn note_insert(&mut self, rowid: i64) {
        if rowid <= self.largest
            && let Some(reservation) = self.reserved.get_mut(&rowid)
        {
            *reservation = Reservation::Taken;
        }
        self.raise_to(rowid);
    }

    pub(crate) fn raise_to(&mut self, rowid: i64) {
        self.largest = self.largest.max(rowid);
    }

    pub(crate) const fn has_room(&self) -> bool {
        self.largest <= MAX_ROWID
    }

    pub(crate) fn has_reservations(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// An id for an insert under the write lock; `None` after the largest one.
    pub(crate) fn next(&mut self) -> Option<i64> {
        self.largest = self.largest.checked_add(1)?;
        Some(self.largest)
    }

    pub(crate) fn reserve(&mut self) -> Option<i64> {
        let rowid = self.has_room().then(|| self.next())??;
        self.reserved.insert(rowid, Reservation::Open);
        Some(rowid)
    }

    pub(crate) fn is_open(&self, rowid: i64) -> bool {
        self.reserved.get(&rowid) == Some(&Reservation::Open)
    }

    pub(crate) fn release(&mut self, rowid: i64) {
        self.reserved.remove(&rowid);
    }
}
