//! Loses trailers and evicts receipts, and knows the gaps that this leaves in a node's table.

use std::collections::VecDeque;

use dqlite_store::Receipts;
use fastrand::Rng;
use parking_lot::Mutex;

use super::scenario::{ReceiptFault, pick};
use crate::replica::machine::Machine;
use crate::replica::outcomes::Outcomes;

pub(super) const EMPTY_TRAILER_BYTES: usize = 8;
const TRAILER_MARK: &[u8] = b"rcpt";
/// Tables of these sizes evict after each receipt, and after each second one.
const SMALL_TABLE_BYTES: [usize; 2] = [2, 256];
/// The smallest table still has this many receipts.
const KEPT_RECEIPTS: usize = 2;

/// The receipts of one process.
pub(super) struct ProcessReceipts {
    pub(super) is_older: bool,
    loses_trailers: bool,
    /// Answers in place of the machine's own table.
    small_table: Option<Outcomes>,
    gaps: Mutex<Gaps>,
}

/// This follows the entries by itself, so that the table does not excuse its own answers.
#[derive(Default)]
struct Gaps {
    last: u64,
    /// The entries of the last receipts in a small table.
    kept: VecDeque<u64>,
}

impl ProcessReceipts {
    pub(super) fn draw(fault: ReceiptFault, random: &mut Rng) -> Self {
        let table = Receipts::with_limit(pick(random, &SMALL_TABLE_BYTES));
        Self {
            is_older: fault == ReceiptFault::OlderMembers && random.u8(..3) == 0,
            loses_trailers: fault == ReceiptFault::LostTrailers,
            small_table: (fault == ReceiptFault::SmallTables).then(|| Outcomes::new(table)),
            gaps: Mutex::default(),
        }
    }

    /// The table that answers the clients.
    pub(super) fn outcomes<'a>(&'a self, machine: &'a Machine) -> &'a Outcomes {
        self.small_table.as_ref().unwrap_or(&machine.host.outcomes)
    }

    /// The last entry whose receipts the table may lack.
    pub(super) fn last_gap(&self) -> u64 {
        self.gaps.lock().last
    }

    pub(super) fn lead(&self, term: u64) {
        if let Some(table) = &self.small_table {
            table.lead(term);
        }
    }

    /// Returns the entry as the machine gets it.
    pub(super) fn record_entry<'a>(
        &self,
        index: u64,
        mut entry: &'a [u8],
        random: &mut Rng,
    ) -> &'a [u8] {
        if self.loses_trailers && random.u8(..4) == 0 {
            entry = without_trailer(entry);
        }

        let mut gaps = self.gaps.lock();
        let trailer = &entry[without_trailer(entry).len()..];
        if trailer.is_empty() {
            gaps.last = index;
        }

        if let Some(table) = &self.small_table {
            table.record_entry(index, entry);
            // No entry of these runs has 256 receipts.
            for _ in 0..trailer[TRAILER_MARK.len()] {
                gaps.kept.push_back(index);
            }
            while gaps.kept.len() > KEPT_RECEIPTS {
                let evicted = gaps.kept.pop_front().expect("it is not empty");
                gaps.last = gaps.last.max(evicted);
            }
        }
        entry
    }

    pub(super) fn record_snapshot(&self, index: u64) {
        self.gaps.lock().last = index;
        if let Some(table) = &self.small_table {
            table.record_snapshot(index);
        }
    }
}

/// No page or receipt of these runs contains the mark.
pub(super) fn without_trailer(entry: &[u8]) -> &[u8] {
    let mut words = entry.chunks(size_of::<u64>());
    match words.rposition(|word| word.starts_with(TRAILER_MARK)) {
        Some(word) => &entry[..word * size_of::<u64>()],
        None => entry,
    }
}
