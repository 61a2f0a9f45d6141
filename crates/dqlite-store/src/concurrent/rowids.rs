//! The rowids that are in use in one database during one leadership. PURE.
//!
//! Two concurrent transactions on one state would get the same rowid from SQLite. So they reserve
//! their ids here. A reservation takes the first ids above the transaction's own rows that are
//! none of these:
//!
//! | ids | until |
//! | --- | --- |
//! | reserved by a concurrent transaction | it commits or rolls back |
//! | inserted by a transaction with row locks | it commits or rolls back |
//! | reserved for the running statement of the writer, who holds the write lock | it ends |
//! | inserted by the writer | it commits or rolls back |
//! | inserted by a commit that the transaction's state lacks | all states have the commit |
//!
//! Nothing is reserved during a *pause*. A write that has not looked at the reservations pauses
//! them, because nobody knows which ids the write will take.
//!
//! A counter for each table would be simpler, but it remembers too much. An insert of the id 10^18
//! would move all later ids, even if the insert is rolled back or its row is deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::Bound;

/// The number of ranges of inserted ids that a table keeps. Beyond that, the oldest two become one.
const MAX_RANGES: usize = 256;
/// The maximum number of ids that a reservation skips. Otherwise its transaction takes the write
/// lock.
const MAX_SKIPPED: i64 = 100_000;

type Name = Box<[u8]>;

#[derive(Default)]
pub(crate) struct Rowids {
    reserved: BTreeMap<Name, BTreeMap<i64, Reservation>>,
    reserved_for_writer: Vec<(Name, Range)>,
    /// The number of writes that have paused the reservations. Some may wait for the write lock.
    pauses: usize,
    uncommitted: BTreeMap<Name, Uncommitted>,
    /// The inserts of recent commits, the oldest first.
    published: BTreeMap<Name, VecDeque<Inserted>>,
    /// The inserts that the state with this number has are forgotten.
    forgotten_state: u64,
    /// The concurrent transactions without the write lock, counted by their oldest possible state.
    transactions: BTreeMap<u64, usize>,
}

/// The ids from `first` to `last`, with both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) first: i64,
    pub(crate) last: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reservation {
    Open,
    /// A commit has inserted this id. The row may be gone, but AUTOINCREMENT never reuses an id.
    Taken,
}

/// What the writer has inserted into one table.
#[derive(Default)]
struct Uncommitted {
    ranges: VecDeque<Range>,
    /// The reserved ids among them. The ranges cannot tell, because they may have been joined.
    reserved: BTreeSet<i64>,
}

struct Inserted {
    range: Range,
    /// The number of the first state that has these rows.
    state: u64,
}

impl Rowids {
    /// Counts a concurrent transaction that will read the state `oldest_state`, or a newer one.
    pub(crate) fn begin_transaction(&mut self, oldest_state: u64) {
        *self.transactions.entry(oldest_state).or_default() += 1;
    }

    pub(crate) fn end_transaction(&mut self, oldest_state: u64) {
        let count = self.transactions.get_mut(&oldest_state);
        let count = count.expect("the transaction has begun");
        *count -= 1;
        if *count == 0 {
            self.transactions.remove(&oldest_state);
        }
    }

    /// Returns true if ids are reserved, or if a concurrent transaction may reserve some.
    pub(crate) fn is_shared(&self) -> bool {
        !self.transactions.is_empty() || !self.reserved.is_empty()
    }

    /// Reserves ids that the writer has inserted, and keeps in `ids` those that were not reserved
    /// before. The owner of any other one has a conflict if the writer commits.
    pub(crate) fn reserve_inserted(&mut self, table: &[u8], ids: &mut Vec<i64>) {
        let reservations = self.reserved.entry(table.into()).or_default();
        ids.retain(|id| {
            let is_new = !reservations.contains_key(id);
            reservations.entry(*id).or_insert(Reservation::Open);
            is_new
        });
    }

    /// Reserves `count` consecutive ids above `largest`, for a transaction that reads `state`.
    /// Returns `None` during a pause, and if no free ids are near.
    pub(crate) fn reserve(
        &mut self,
        table: &[u8],
        state: u64,
        largest: i64,
        count: usize,
    ) -> Option<Range> {
        assert!(
            state >= self.forgotten_state,
            "the inserts that an open transaction lacks are kept"
        );
        if self.pauses > 0 {
            return None;
        }

        // A step past one kind of used ids can land on the other kind, so both are repeated.
        let mut range = Range::after(largest, count)?;
        loop {
            range = self.skip_reserved(table, range)?;
            match self.last_unseen_id(table, state, range) {
                Some(unseen) => range = Range::after(unseen, count)?,
                None => break,
            }
        }
        if range.first.checked_sub(largest)? > MAX_SKIPPED {
            return None;
        }

        let reservations = self.reserved.entry(table.into()).or_default();
        reservations.extend((range.first..=range.last).map(|id| (id, Reservation::Open)));
        Some(range)
    }

    /// Returns true if a commit has inserted one of these reserved ids.
    pub(crate) fn is_taken(&self, table: &[u8], ids: &[i64]) -> bool {
        let Some(reservations) = self.reserved.get(table) else {
            return false;
        };
        ids.iter().any(|id| reservations[id] == Reservation::Taken)
    }

    pub(crate) fn release(&mut self, table: &[u8], ids: &[i64]) {
        let Some(reservations) = self.reserved.get_mut(table) else {
            return;
        };
        for id in ids {
            reservations.remove(id);
        }
        if reservations.is_empty() {
            self.reserved.remove(table);
        }
    }

    /// Moves a range up until none of its ids is reserved. `None` if the ids run out.
    pub(crate) fn skip_reserved(&self, table: &[u8], mut range: Range) -> Option<Range> {
        let Some(reservations) = self.reserved.get(table) else {
            return Some(range);
        };
        for (&id, _) in reservations.range(range.first..) {
            if id > range.last {
                break;
            }
            range = range.moved_after(id)?;
        }
        Some(range)
    }

    /// The reserved ids that an insert of many rows after `largest` may meet, in their order.
    ///
    /// Ids that lie far away are left out. An open transaction may have inserted the id 10^18 and
    /// reserved the next one. A writer that skips it would keep the jump, even after a rollback.
    pub(crate) fn reserved_after(&self, table: &[u8], largest: i64) -> Vec<i64> {
        let Some(reservations) = self.reserved.get(table) else {
            return Vec::new();
        };

        let mut ids = Vec::new();
        let mut previous = largest;
        for (&id, _) in reservations.range((Bound::Excluded(largest), Bound::Unbounded)) {
            // No id follows the largest integer, so nobody can skip it.
            if id.saturating_sub(previous) > MAX_SKIPPED || id == i64::MAX {
                break;
            }
            ids.push(id);
            previous = id;
        }
        ids
    }

    /// Returns true if the table has inserts that `state`, of an open transaction, lacks.
    pub(crate) fn has_inserts_after(&self, table: &[u8], state: u64) -> bool {
        let newest = self.published.get(table).and_then(VecDeque::back);
        newest.is_some_and(|it| it.state > state)
    }

    /// Keeps reservations away from ids that the running statement of the writer may get.
    pub(crate) fn reserve_for_writer(&mut self, table: &[u8], range: Range) {
        self.reserved_for_writer.push((table.into(), range));
    }

    pub(crate) fn release_for_writer(&mut self) {
        self.reserved_for_writer.clear();
    }

    pub(crate) const fn begin_pause(&mut self) {
        self.pauses += 1;
    }

    pub(crate) const fn end_pause(&mut self) {
        self.pauses -= 1;
    }

    /// Records an insert of the writer.
    pub(crate) fn note_insert(&mut self, table: &[u8], id: i64) {
        let reservations = self.reserved.get(table);
        let is_reserved = reservations.is_some_and(|it| it.contains_key(&id));

        // This runs for each row, so only the first row of a table copies the name.
        let uncommitted = match self.uncommitted.get_mut(table) {
            Some(uncommitted) => uncommitted,
            None => self.uncommitted.entry(table.into()).or_default(),
        };
        uncommitted.add(id);
        if is_reserved {
            uncommitted.reserved.insert(id);
        }
    }

    /// Records that the writer's inserts are part of `state`. Call this before the write lock
    /// passes on, because the next writer may be the owner of a reservation that is now taken.
    pub(crate) fn publish(&mut self, state: u64, committed_state: u64) {
        for (table, uncommitted) in mem::take(&mut self.uncommitted) {
            if let Some(reservations) = self.reserved.get_mut(&table) {
                for id in &uncommitted.reserved {
                    if let Some(reservation) = reservations.get_mut(id) {
                        *reservation = Reservation::Taken;
                    }
                }
            }

            let published = self.published.entry(table).or_default();
            for range in uncommitted.ranges {
                published.push_back(Inserted { range, state });
            }
            while published.len() > MAX_RANGES {
                let oldest = published.pop_front().expect("there are many");
                published[0].range = published[0].range.joined(oldest.range);
            }
        }

        // A transaction that begins later reads the committed state, or a newer one.
        let oldest_transaction = self.transactions.keys().next().copied();
        self.forget_inserts_of(oldest_transaction.unwrap_or(committed_state));
    }

    /// Forgets what the writer has not published. Call this before the write lock passes on.
    pub(crate) fn end_write(&mut self) {
        self.uncommitted.clear();
    }

    fn forget_inserts_of(&mut self, state: u64) {
        if state <= self.forgotten_state {
            return;
        }
        self.forgotten_state = state;
        self.published.retain(|_, published| {
            let seen = published.partition_point(|it| it.state <= state);
            published.drain(..seen);
            !published.is_empty()
        });
    }

    /// The end of the last range that overlaps `range`, and whose rows `state` lacks.
    fn last_unseen_id(&self, table: &[u8], state: u64, range: Range) -> Option<i64> {
        let mut last = None;
        let mut consider = |other: Range| {
            if other.first <= range.last && range.first <= other.last {
                last = last.max(Some(other.last));
            }
        };

        for (writer_table, writer_range) in &self.reserved_for_writer {
            if **writer_table == *table {
                consider(*writer_range);
            }
        }
        if let Some(uncommitted) = self.uncommitted.get(table) {
            uncommitted.ranges.iter().copied().for_each(&mut consider);
        }
        if let Some(published) = self.published.get(table) {
            for inserted in published.iter().rev().take_while(|it| it.state > state) {
                consider(inserted.range);
            }
        }
        last
    }
}

impl Uncommitted {
    fn add(&mut self, id: i64) {
        if let Some(newest) = self.ranges.back_mut()
            && newest.last.checked_add(1) == Some(id)
        {
            newest.last = id;
            return;
        }

        self.ranges.push_back(Range {
            first: id,
            last: id,
        });
        if self.ranges.len() > MAX_RANGES {
            let oldest = self.ranges.pop_front().expect("there are many");
            self.ranges[0] = self.ranges[0].joined(oldest);
        }
    }
}

impl Range {
    pub(crate) const ALL: Self = Self {
        first: i64::MIN,
        last: i64::MAX,
    };

    /// The `count` ids that follow `id`. `None` if the ids run out.
    pub(crate) fn after(id: i64, count: usize) -> Option<Self> {
        assert!(count > 0, "a range is not empty");
        let last = id.checked_add(count.try_into().ok()?)?;
        Some(Self {
            first: id + 1,
            last,
        })
    }

    /// The range of the same length that follows `id`.
    fn moved_after(self, id: i64) -> Option<Self> {
        let first = id.checked_add(1)?;
        let last = first.checked_add(self.last - self.first)?;
        Some(Self { first, last })
    }

    /// The smallest range that has both.
    fn joined(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"t";

    fn first_reserved(rowids: &mut Rowids, state: u64, largest: i64) -> Option<i64> {
        Some(rowids.reserve(TABLE, state, largest, 1)?.first)
    }

    #[test]
    fn reservation_skips_only_the_commits_that_its_state_lacks() {
        let mut rowids = Rowids::default();
        rowids.begin_transaction(0);
        (1..=3).for_each(|id| rowids.note_insert(TABLE, id));
        rowids.publish(1, 0);

        assert_eq!(first_reserved(&mut rowids, 0, 0), Some(4));
        // The rows were deleted in state 2.
        assert_eq!(first_reserved(&mut rowids, 2, 0), Some(1));
    }

    #[test]
    fn ids_of_one_reservation_are_consecutive() {
        let mut rowids = Rowids::default();
        rowids.note_insert(TABLE, 2);
        assert_eq!(first_reserved(&mut rowids, 0, 3), Some(4));

        let range = rowids.reserve(TABLE, 0, 0, 2);
        assert_eq!(range, Some(Range { first: 5, last: 6 }));
    }

    #[test]
    fn endless_range_of_the_writer_refuses_reservations_until_its_statement_ends() {
        let mut rowids = Rowids::default();
        let (first, last) = (1, i64::MAX);
        rowids.reserve_for_writer(TABLE, Range { first, last });
        assert_eq!(first_reserved(&mut rowids, 0, 0), None);

        rowids.release_for_writer();
        assert_eq!(first_reserved(&mut rowids, 0, 0), Some(1));
    }

    #[test]
    fn reservations_resume_after_the_last_pause() {
        let mut rowids = Rowids::default();
        rowids.begin_pause();
        rowids.begin_pause();
        rowids.end_pause();
        assert_eq!(first_reserved(&mut rowids, 0, 0), None);

        rowids.end_pause();
        assert_eq!(first_reserved(&mut rowids, 0, 0), Some(1));
    }

    #[test]
    fn writer_does_not_skip_reservations_that_lie_far_away() {
        let mut rowids = Rowids::default();
        for largest in [0, 5, 900, 1 << 60] {
            first_reserved(&mut rowids, 0, largest);
        }
        assert_eq!(rowids.reserved_after(TABLE, 1), [6, 901]);
    }

    #[test]
    fn joined_ranges_neither_move_ids_far_nor_take_a_reservation() {
        let mut rowids = Rowids::default();
        rowids.begin_transaction(0);
        assert_eq!(first_reserved(&mut rowids, 0, 1), Some(2));
        for id in (0..1000).map(|number| 1 + number * 1000) {
            rowids.note_insert(TABLE, id);
        }
        assert_eq!(rowids.uncommitted[TABLE].ranges.len(), MAX_RANGES);
        rowids.publish(1, 0);
        rowids.note_insert(TABLE, 5);
        rowids.publish(2, 1);

        assert_eq!(rowids.published[TABLE].len(), MAX_RANGES);
        assert_eq!(first_reserved(&mut rowids, 0, 1), None);
        assert!(!rowids.is_taken(TABLE, &[2]));
    }

    #[test]
    fn nothing_is_kept_after_the_last_transaction_and_the_next_commit() {
        let mut rowids = Rowids::default();
        rowids.begin_transaction(0);
        assert_eq!(first_reserved(&mut rowids, 0, 0), Some(1));
        rowids.note_insert(TABLE, 1);
        rowids.publish(1, 0);
        assert!(rowids.is_taken(TABLE, &[1]));

        rowids.release(TABLE, &[1]);
        rowids.end_transaction(0);
        rowids.publish(2, 1);
        assert!(rowids.reserved.is_empty() && rowids.published.is_empty());
        assert!(!rowids.is_shared());
    }
}
