//! The last receipt of each session, from the entries that a node has applied. PURE.
//!
//! The table lives only in memory. Its *floor* is the index above which the table is complete.
//! Each gap in the table gives [`Lookup::Unknown`], and never [`Lookup::Absent`], because a client
//! sends an absent write again.

use std::collections::HashMap;
use std::mem;

use crate::format::trailer::Receipt;

/// The table has two generations, and so takes at most 4 MiB.
const GENERATION_BYTES: usize = 2 << 20;
/// The memory of a receipt without its reply.
const RECEIPT_BYTES: usize = 56;

/// See the module.
#[derive(Debug)]
pub struct Receipts {
    generation_bytes: usize,
    floor: u64,
    newer: Generation,
    /// The older generation is evicted as a whole. So a session's receipt never outlasts a later
    /// one of the same session.
    older: Generation,
}

/// What the table knows of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// The request has committed, with this [`Receipt::reply`].
    Committed(&'a [u8]),
    /// No applied entry has the request.
    Absent,
    /// The table cannot tell.
    Unknown,
}

#[derive(Debug, Default)]
struct Generation {
    by_session: HashMap<u64, (u64, Box<[u8]>)>,
    bytes: usize,
    /// The last entry of which the generation has a receipt.
    last_index: u64,
}

impl Default for Receipts {
    fn default() -> Self {
        Self::with_limit(2 * GENERATION_BYTES)
    }
}

impl Receipts {
    /// An empty table for a log that begins with its first entry.
    pub fn with_limit(bytes: usize) -> Self {
        Self {
            generation_bytes: bytes / 2,
            floor: 0,
            newer: Generation::default(),
            older: Generation::default(),
        }
    }

    /// Takes the [receipts](crate::receipts_of) of the next applied entry. An entry without a
    /// trailer may have committed any request.
    pub fn record(&mut self, index: u64, receipts: Option<Vec<Receipt>>) {
        let Some(receipts) = receipts else {
            return self.skip_to(index);
        };

        for receipt in receipts {
            if self.newer.bytes >= self.generation_bytes {
                let evicted = mem::replace(&mut self.older, mem::take(&mut self.newer));
                self.floor = self.floor.max(evicted.last_index);
            }
            self.newer.insert(index, receipt);
        }
    }

    /// Call this when the receipts up to `index` are missing, as after a snapshot.
    ///
    /// The table is emptied, too. A receipt from before the gap would call the next request of its
    /// session absent, although the gap may have that request.
    pub fn skip_to(&mut self, index: u64) {
        self.floor = self.floor.max(index);
        self.newer = Generation::default();
        self.older = Generation::default();
    }

    /// Looks for a request that can only have committed after the index `position`.
    pub fn look_up(&self, session: u64, request: u64, position: u64) -> Lookup<'_> {
        let newer = self.newer.by_session.get(&session);
        match newer.or_else(|| self.older.by_session.get(&session)) {
            Some((last, reply)) if *last == request => Lookup::Committed(reply),
            Some((last, _)) if *last < request => Lookup::Absent,
            None if position >= self.floor => Lookup::Absent,
            _ => Lookup::Unknown,
        }
    }
}

impl Generation {
    fn insert(&mut self, index: u64, receipt: Receipt) {
        self.last_index = index;
        self.bytes += RECEIPT_BYTES + receipt.reply.len();

        let last = (receipt.request, receipt.reply);
        if let Some((_, earlier_reply)) = self.by_session.insert(receipt.session, last) {
            self.bytes -= RECEIPT_BYTES + earlier_reply.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Lookup::{Absent, Committed, Unknown};
    use super::*;

    fn record(table: &mut Receipts, index: u64, session: u64, request: u64) {
        let receipt = Receipt {
            session,
            request,
            reply: index.to_string().into_bytes().into(),
        };
        table.record(index, Some(vec![receipt]));
    }

    #[test]
    fn last_receipt_of_a_session_decides() {
        let mut table = Receipts::default();
        table.skip_to(4);
        record(&mut table, 5, 1, 2);
        record(&mut table, 6, 1, 3);

        assert_eq!(table.look_up(1, 3, 0), Committed(b"6"));
        assert_eq!(table.look_up(1, 4, 0), Absent);
        assert_eq!(table.look_up(1, 2, 6), Unknown);
        assert_eq!(table.look_up(2, 1, 4), Absent);
        assert_eq!(table.look_up(2, 1, 3), Unknown);
    }

    #[test]
    fn entry_without_a_trailer_empties_the_table() {
        let mut table = Receipts::default();
        record(&mut table, 1, 1, 1);
        table.record(2, None);

        assert_eq!(table.look_up(1, 2, 1), Unknown);
        assert_eq!(table.look_up(1, 2, 2), Absent);
    }

    #[test]
    fn eviction_raises_the_floor_and_a_busy_session_evicts_nothing() {
        let mut table = Receipts::with_limit(4 * RECEIPT_BYTES);
        for index in 1..=100 {
            record(&mut table, index, 1, index);
        }
        assert_eq!(table.look_up(9, 1, 0), Absent);

        for index in 101..=104 {
            record(&mut table, index, index, 1);
        }
        assert_eq!(table.look_up(1, 100, 99), Unknown);
        assert_eq!(table.look_up(101, 1, 100), Unknown);
        assert_eq!(table.look_up(102, 1, 0), Committed(b"102"));
        assert_eq!(table.look_up(9, 1, 101), Absent);
    }
}
