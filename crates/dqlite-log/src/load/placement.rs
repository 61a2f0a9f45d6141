//! Gives the entries of each segment their indexes. PURE.
//!
//! The name of a segment has its first index, except for the open segments of libdqlite. Those
//! continue the closed segments, in the order of their counters:
//!
//! ```text
//! 1-4, 5-9   the names give the indexes
//! open-3     has two entries, which are 10 and 11
//! open-4     has one entry, which is 12
//! ```
//!
//! Without a closed segment, they continue the newest snapshot.
//!
//! But a copy of a directory over an older copy leaves open segments that were closed long ago.
//! The older copy has `open-2` with the entries 5 and 6, which has since become `5-9`. Those two
//! entries would be applied again as 10 and 11, and would revert the writes of 7 to 9. Only their
//! content can show that.

use std::mem;

use crate::encoding::to_usize;
use crate::entry::{Entry, EntryKind, Position};
use crate::names::{SegmentName, SnapshotName};
use crate::segment::{Segment, Tail};

/// A segment whose entries have indexes.
#[derive(Debug)]
pub(super) struct PlacedSegment {
    pub(super) segment: Segment,
    /// The index of the first of `segment.entries`.
    pub(super) first_index: u64,
    /// Why that index cannot be trusted.
    pub(super) doubt: Option<String>,
}

impl PlacedSegment {
    /// The index after the last readable entry.
    pub(super) const fn next_index(&self) -> u64 {
        self.first_index + self.segment.entries.len() as u64
    }

    /// Returns true if no entry is readable.
    pub(super) const fn is_empty(&self) -> bool {
        self.segment.entries.is_empty()
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.first_index)?;
        self.segment.entries.get(to_usize(position))
    }

    /// Returns `None` for an intact segment, and for one that ends with a torn write.
    pub(super) fn damage(&self) -> Option<&str> {
        match &self.segment.tail {
            Tail::Damaged(what) => Some(what),
            Tail::Clean | Tail::Torn(_) => None,
        }
    }

    /// Returns true for an open segment of libdqlite.
    pub(super) const fn lacks_index(&self) -> bool {
        matches!(self.segment.name, SegmentName::UpstreamOpen(_))
    }
}

/// Takes the segments in the order of their names, and returns them in that of their entries.
///
/// `base` is the last entry of the intact snapshot. `newest_snapshot` may be a damaged one:
/// libdqlite has begun its open segments after that snapshot, whatever became of it later.
pub(super) fn place(
    segments: Vec<Segment>,
    base: Position,
    newest_snapshot: Option<SnapshotName>,
) -> Vec<PlacedSegment> {
    assert!(
        segments.is_sorted_by_key(|segment| segment.name),
        "an open segment is placed before the segments that it continues"
    );
    let after_snapshot = newest_snapshot.map_or(0, |name| name.last.index) + 1;

    let mut placed = Vec::new();
    // Where the next open segment of libdqlite begins, if a segment precedes it.
    let mut next_index: Option<u64> = None;

    for mut segment in segments {
        let (first_index, doubt) = match segment.name {
            SegmentName::Closed(first, last) => {
                // The name counts, not the readable entries, so damage moves no later segment.
                next_index = next_index.max(Some(last + 1));

                let after_damage = skip_covered_damage(&mut segment, last, base);
                (after_damage.unwrap_or(first), None)
            }
            SegmentName::UpstreamOpen(_) => {
                let first = next_index.unwrap_or(after_snapshot);

                let doubt = check_upstream_open(&segment, first, &mut placed);
                if doubt.is_none() {
                    next_index = Some(first + segment.entries.len() as u64);
                }
                (first, doubt)
            }
            SegmentName::Open(first) => (first, None),
        };

        placed.push(PlacedSegment {
            segment,
            first_index,
            doubt,
        });
    }

    // The sort is stable, so libdqlite's segments stay in the order of their counters.
    placed.sort_by_key(|it| it.first_index);
    placed
}

/// Uses the entries after the damage if the snapshot has all before them. Returns their index.
///
/// The batch of entry 6 is damaged in `5-9`, and three entries are readable after it. Counted back
/// from the name's `last`, they are 7 to 9. With a snapshot up to entry 6 or later, no entry is
/// lost. With an older snapshot, the segment keeps the entry 5, which lies before the damage.
fn skip_covered_damage(segment: &mut Segment, last: u64, base: Position) -> Option<u64> {
    let after_damage = mem::take(&mut segment.entries_after_damage);
    if after_damage.is_empty() {
        return None;
    }

    // The reader has refused a segment with more entries than its name allows.
    let first_index = last + 1 - after_damage.len() as u64;
    if first_index > base.index + 1 {
        return None;
    }

    segment.entries = after_damage;
    Some(first_index)
}

/// Says why an open segment of libdqlite may not begin at `first_index`. If the segment proves that
/// a torn write in an earlier one is damage, this changes that segment's tail.
fn check_upstream_open(
    open: &Segment,
    first_index: u64,
    earlier: &mut [PlacedSegment],
) -> Option<String> {
    if open.entries.is_empty() {
        return None;
    }

    if let Some(closed) = repeated_segment(open, first_index, earlier) {
        return Some(format!(
            "repeats the beginning of {closed}; delete it if this directory was copied over an \
             older copy, and otherwise rename it to {}",
            SegmentName::Open(first_index)
        ));
    }

    // `open-3` has the entries 10 and 11, and then a bad batch with an unknown number of entries.
    // So `open-4` may begin with any index from 13 on.
    for placed in earlier {
        if !placed.lacks_index() || placed.segment.tail == Tail::Clean {
            continue;
        }
        let previous = &mut placed.segment;

        // A later write proves that the bad batch was synced.
        if let Tail::Torn(what) = &previous.tail {
            previous.tail = Tail::Damaged(format!("{what}, and {} goes on", open.name));
        }
        return Some(format!("follows the damaged {}", previous.name));
    }
    None
}

/// Finds the segment of which this open segment is an old copy: one that begins with its entries.
///
/// A program that switches a value on and off also repeats entries. It writes A and B into `2-3`,
/// A and B into `4-5`, and A into `open-3`. Then the entry before the repetition repeats too: both
/// `4-5` and `open-3` follow a B. So `open-3` is no copy.
fn repeated_segment(
    open: &Segment,
    first_index: u64,
    earlier: &[PlacedSegment],
) -> Option<SegmentName> {
    // All barriers of a term are equal, and they revert nothing.
    if open.entries.iter().all(|it| it.kind == EntryKind::Barrier) {
        return None;
    }

    let mut oldest_match = None;
    for placed in earlier {
        if !placed.segment.entries.starts_with(&open.entries) {
            continue;
        }

        let before_match = entry_before(placed.first_index, earlier);
        let before_open = entry_before(first_index, earlier);
        if before_match == before_open {
            return None;
        }

        if oldest_match.is_none() {
            oldest_match = Some(placed.segment.name);
        }
    }
    oldest_match
}

fn entry_before(index: u64, segments: &[PlacedSegment]) -> Option<&Entry> {
    let previous = index.checked_sub(1)?;
    segments.iter().find_map(|placed| placed.entry(previous))
}
