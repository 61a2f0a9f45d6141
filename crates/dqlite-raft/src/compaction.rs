//! Decides when a snapshot is taken, and how much of the log stays. PURE.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// An entry that counts with this size exceeds all limits, so it leaves the log soon. No real log
/// is so large, so the remainder of a sum is the size of the other entries.
const UNWANTED_ENTRY_BYTES: u64 = 1 << 44;

/// The limits of the log. Raft itself counts only entries, whatever their size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The number of entries after which a snapshot is due.
    pub after_entries: u32,
    /// A snapshot is also due after entries of this size.
    pub after_bytes: u64,
    /// A snapshot is also due with a [backlog](Expansion::bytes) of this size.
    pub after_backlog_bytes: u64,
    /// A snapshot is also due once a start would have to apply this number of page differences.
    pub after_pages: u64,
    /// The maximum number of a snapshot's entries that stay in the log, for members that lag.
    pub keep_entries: u32,
    /// The kept entries have at most this size.
    pub keep_bytes: u64,
    /// The disk keeps the entries since the previous snapshot if they have at most this size.
    pub fallback_bytes: u64,
    /// A node takes no more entries once this many bytes have followed a snapshot that is still
    /// being written, or wait for its disk. A leader queues no more for a follower. That bounds the
    /// memory, whatever the writers do.
    pub pause_bytes: u64,
    /// The same for the backlog after a snapshot that is still being written.
    pub pause_backlog_bytes: u64,
}

/// What an applied entry costs until the next snapshot, as far as its size does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The number of its differences.
    pub pages: u64,
    /// What the entry adds to the memory of the state machine, and to the next snapshot. This or
    /// the size of the entry, whichever is larger, counts for the *backlog*.
    pub bytes: u64,
}

/// The cost of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) bytes: u64,
    pub(crate) backlog_bytes: u64,
    pages: u64,
}

impl Cost {
    /// An `is_unwanted` entry counts with [`UNWANTED_ENTRY_BYTES`].
    pub(crate) fn of_entry(bytes: u64, expansion: Expansion, is_unwanted: bool) -> Self {
        Self {
            bytes: if is_unwanted {
                UNWANTED_ENTRY_BYTES
            } else {
                bytes
            },
            backlog_bytes: bytes.max(expansion.bytes),
            pages: expansion.pages,
        }
    }

    /// The cost without that of some of its entries.
    pub(crate) const fn without(self, part: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(part.bytes),
            backlog_bytes: self.backlog_bytes.saturating_sub(part.backlog_bytes),
            pages: self.pages.saturating_sub(part.pages),
        }
    }

    /// Returns true if the entries reach this many halves of a limit for a pause.
    pub(crate) const fn reaches_pause(self, halves: u64, limits: Compaction) -> bool {
        self.bytes >= (limits.pause_bytes / 2).saturating_mul(halves)
            || self.backlog_bytes >= (limits.pause_backlog_bytes / 2).saturating_mul(halves)
    }

    /// The largest part of any limit that this many entries after a running snapshot have used.
    /// At 1, they must pause, or the next snapshot is due.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub(crate) fn used_part(self, entries: u64, limits: Compaction) -> f64 {
        let max_backlog_bytes = limits.pause_backlog_bytes.min(limits.after_backlog_bytes);
        let uses = [
            (entries, limits.after_entries.into()),
            (self.bytes, limits.pause_bytes.min(limits.after_bytes)),
            (self.backlog_bytes, max_backlog_bytes),
            (self.pages, limits.after_pages),
        ];

        let mut largest = 0.0_f64;
        for (used, limit) in uses {
            // With a limit of 0, the node wants its snapshots at once.
            let part = if used >= limit {
                1.0
            } else {
                used as f64 / limit as f64
            };
            largest = largest.max(part);
        }
        largest
    }

    const fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.backlog_bytes += other.backlog_bytes;
        self.pages += other.pages;
    }

    const fn needs_snapshot(self, limits: Compaction) -> bool {
        self.bytes >= limits.after_bytes
            || self.backlog_bytes >= limits.after_backlog_bytes
            || self.pages >= limits.after_pages
    }
}

/// The number of a snapshot's entries that stay in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailing {
    pub(crate) memory: u32,
    /// The disk also keeps the entries since the previous snapshot, which can then replace a
    /// damaged new one, unless the entries exceed [`Compaction::fallback_bytes`].
    pub(crate) disk: u32,
}

/// The sizes of the entries that were appended, and are not applied yet.
#[derive(Debug, Default)]
pub(crate) struct UnappliedLog {
    /// Index and size, oldest first.
    entries: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl UnappliedLog {
    /// The entry replaces those that have had this index or a later one.
    pub(crate) fn push(&mut self, index: u64, bytes: u64) {
        self.keep_only(0..=index - 1);
        self.entries.push_back((index, bytes));
        self.bytes += bytes;
    }

    pub(crate) fn keep_only(&mut self, indexes: RangeInclusive<u64>) {
        let is_outside = |(index, _): &mut (u64, u64)| !indexes.contains(index);
        while let Some((_, bytes)) = self.entries.pop_front_if(is_outside) {
            self.bytes -= bytes;
        }
        while let Some((_, bytes)) = self.entries.pop_back_if(is_outside) {
            self.bytes -= bytes;
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The costs of the applied entries.
#[derive(Debug, Default)]
pub(crate) struct AppliedLog {
    /// Index and cost, oldest first.
    entries: VecDeque<(u64, Cost)>,
    /// The last entry in the newest snapshot.
    snapshot: u64,
    since_snapshot: Cost,
}

impl AppliedLog {
    /// The log after a snapshot was installed.
    pub(crate) fn after(snapshot: u64) -> Self {
        Self {
            snapshot,
            ..Self::default()
        }
    }

    pub(crate) const fn snapshot(&self) -> u64 {
        self.snapshot
    }

    pub(crate) fn push(&mut self, index: u64, cost: Cost) {
        let last = self.entries.back().map_or(0, |(last, _)| *last);
        assert!(
            index > last.max(self.snapshot),
            "entry {index} is applied twice"
        );

        self.entries.push_back((index, cost));
        self.since_snapshot.add(cost);
    }

    /// The cost of entry `applied` does not count, because a snapshot cannot free its last entry.
    pub(crate) fn is_snapshot_due(&self, applied: u64, limits: Compaction) -> bool {
        let last = match self.entries.back() {
            Some(&(index, cost)) if index == applied => cost,
            _ => Cost::default(),
        };

        let entries = applied.saturating_sub(self.snapshot);
        entries >= u64::from(limits.after_entries)
            || self.since_snapshot.without(last).needs_snapshot(limits)
    }

    pub(crate) const fn is_too_large(&self, limits: Compaction) -> bool {
        self.since_snapshot.needs_snapshot(limits)
    }

    /// The cost of the log that the newest snapshot lacks, without the surplus of unwanted entries.
    pub(crate) const fn since_snapshot(&self) -> Cost {
        Cost {
            bytes: self.since_snapshot.bytes % UNWANTED_ENTRY_BYTES,
            ..self.since_snapshot
        }
    }

    /// Returns true if the entries after this index have more than this many bytes.
    pub(crate) fn exceeds_after(&self, index: u64, limit: u64) -> bool {
        let mut bytes = 0;
        for &(entry, cost) in self.entries.iter().rev() {
            if entry <= index || bytes > limit {
                break;
            }
            bytes += cost.bytes % UNWANTED_ENTRY_BYTES;
        }
        bytes > limit
    }

    /// What stays in the log at a snapshot of the last applied entry, which is `index`.
    pub(crate) fn trailing(&self, index: u64, limits: Compaction) -> Trailing {
        let at_most = |entries: u64| {
            u32::try_from(entries).map_or(limits.keep_entries, |n| n.min(limits.keep_entries))
        };

        // The memory keeps the newest entries, as far as both limits allow.
        let (mut bytes, mut newest_dropped) = (0, 0);
        for &(entry, cost) in self.entries.iter().rev() {
            bytes += cost.bytes;
            if bytes > limits.keep_bytes {
                newest_dropped = entry;
                break;
            }
        }
        let memory = at_most(index - newest_dropped);

        let fits_on_disk = self.since_snapshot.bytes <= limits.fallback_bytes;
        let since_snapshot = if fits_on_disk {
            index - self.snapshot
        } else {
            0
        };
        Trailing {
            memory,
            // Libdqlite's loader counts the open segment from the closed one before it.
            disk: at_most(since_snapshot).max(memory).max(1),
        }
    }

    /// Records a snapshot up to `index`, of whose entries `kept` stay in memory.
    pub(crate) fn compact(&mut self, index: u64, kept: u32) {
        assert!(
            index >= self.snapshot,
            "snapshot {index} is older than the last one"
        );
        let dropped = index.saturating_sub(kept.into());
        self.entries.retain(|(entry, _)| *entry > dropped);

        // Entries that were applied during the write count for the next snapshot.
        self.since_snapshot = Cost::default();
        for &(_, cost) in self.entries.iter().filter(|(entry, _)| *entry > index) {
            self.since_snapshot.add(cost);
        }
        self.snapshot = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Compaction = Compaction {
        after_entries: 10,
        after_bytes: 1000,
        after_backlog_bytes: 5000,
        after_pages: 100,
        keep_entries: 20,
        keep_bytes: 1000,
        fallback_bytes: 2000,
        pause_bytes: 1000,
        pause_backlog_bytes: 5000,
    };

    fn log(entries: u64, bytes: u64) -> AppliedLog {
        expanding_log(entries, bytes, Expansion::default())
    }

    fn expanding_log(entries: u64, bytes: u64, expansion: Expansion) -> AppliedLog {
        let mut log = AppliedLog::default();
        let cost = Cost::of_entry(bytes, expansion, false);
        (1..=entries).for_each(|index| log.push(index, cost));
        log
    }

    #[test]
    fn used_part_follows_the_nearest_limit() {
        let percent = |entries, [bytes, backlog_bytes, pages]: [u64; 3], limits| {
            let cost = Cost {
                bytes,
                backlog_bytes,
                pages,
            };
            format!("{:.0}", 100.0 * cost.used_part(entries, limits))
        };
        assert_eq!(percent(0, [0, 0, 0], LIMITS), "0");
        assert_eq!(percent(5, [100, 500, 10], LIMITS), "50");
        assert_eq!(percent(1, [500, 500, 10], LIMITS), "50");
        assert_eq!(percent(1, [100, 2500, 10], LIMITS), "50");
        assert_eq!(percent(1, [100, 500, 500], LIMITS), "100");

        let early_pause = Compaction {
            pause_backlog_bytes: 1000,
            ..LIMITS
        };
        assert_eq!(percent(1, [100, 500, 10], early_pause), "50");
        let at_once = Compaction {
            after_bytes: 0,
            ..LIMITS
        };
        assert_eq!(percent(0, [0, 0, 0], at_once), "100");
    }

    #[test]
    fn entries_count_until_they_are_applied_or_replaced() {
        let mut log = UnappliedLog::default();
        for index in 1..=4 {
            log.push(index, 100);
        }
        log.push(3, 7);
        assert_eq!(log.bytes(), 207);

        log.keep_only(2..=3);
        assert_eq!(log.bytes(), 107);
    }

    #[test]
    fn small_entries_count_with_the_pages_that_they_change() {
        let log = |pages, bytes| expanding_log(2, 8, Expansion { pages, bytes });
        assert!(!log(49, 2400).is_snapshot_due(3, LIMITS));
        assert!(log(50, 0).is_snapshot_due(3, LIMITS));
        assert!(log(1, 2500).is_snapshot_due(3, LIMITS));

        let pauses = |bytes| log(1, bytes).since_snapshot().reaches_pause(2, LIMITS);
        assert_eq!([pauses(2400), pauses(2500)], [false, true]);
    }

    #[test]
    fn a_snapshot_is_due_by_entries_or_by_bytes() {
        assert!(!log(9, 100).is_snapshot_due(9, LIMITS));
        assert!(log(10, 1).is_snapshot_due(10, LIMITS));
        assert!(!log(2, 500).is_snapshot_due(2, LIMITS));
        assert!(log(2, 500).is_snapshot_due(3, LIMITS));
    }

    #[test]
    fn small_entries_stay_by_their_number_and_large_ones_by_their_size() {
        let trailing = |memory, disk| Trailing { memory, disk };
        assert_eq!(log(50, 1).trailing(50, LIMITS), trailing(20, 20));
        assert_eq!(log(5, 400).trailing(5, LIMITS), trailing(2, 5));
        assert_eq!(log(6, 400).trailing(6, LIMITS), trailing(2, 2));
        assert_eq!(log(1, 5000).trailing(1, LIMITS), trailing(0, 1));
    }

    #[test]
    fn entries_that_arrive_during_a_snapshot_count_for_the_next_one() {
        let mut log = log(6, 400);
        log.compact(3, 2);
        assert!(log.is_too_large(LIMITS));
        log.compact(6, 2);
        assert!(!log.is_snapshot_due(6, LIMITS));
    }
}
