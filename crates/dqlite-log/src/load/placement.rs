//! Gives the entries of each segment their indexes. PURE.
//!
//! The name of a segment has its first index, except for the open segments of libdqlite. Those
//! continue the closed segments, in the order of their counters. But a copy of a directory over an
//! older copy leaves open segments that were closed long ago, and their entries would revert newer
//! writes. Only their content can show that.

use std::mem;

use crate::encoding::to_usize;
use crate::entry::{Entry, EntryKind, Position};
use crate::names::SegmentName;
use crate::segment::{Ending, Segment};

/// A segment whose entries have indexes.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) segment: Segment,
    /// The index of the first of `segment.entries`.
    pub(super) first: u64,
    /// Why that index cannot be trusted.
    pub(super) doubt: Option<String>,
}

impl Placed {
    /// The index behind the last readable entry.
    pub(super) const fn end(&self) -> u64 {
        self.first + self.segment.entries.len() as u64
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.segment
            .entries
            .get(to_usize(index.checked_sub(self.first)?))
    }

    pub(super) fn damage(&self) -> Option<&str> {
        match &self.segment.ending {
            Ending::Damaged(what) => Some(what),
            _ => None,
        }
    }

    /// Returns true for an open segment of libdqlite.
    pub(super) const fn lacks_index(&self) -> bool {
        matches!(self.segment.name, SegmentName::UpstreamOpen(_))
    }
}

/// Takes the segments in the order of their names, and returns them in that of their entries.
/// `base` is the end of the intact snapshot, and `newest` that of the newest one.
pub(super) fn place(segments: Vec<Segment>, base: Position, newest: Position) -> Vec<Placed> {
    let (mut placed, mut next) = (Vec::<Placed>::new(), None);
    for mut segment in segments {
        let (first, doubt) = match segment.name {
            SegmentName::Open(first) => (first, None),
            SegmentName::Closed(first, last) => {
                next = next.max(Some(last + 1));
                (
                    skip_covered_damage(&mut segment, last, base).unwrap_or(first),
                    None,
                )
            }
            SegmentName::UpstreamOpen(_) => {
                let first = next.unwrap_or(newest.index + 1);
                let doubt = doubt(&segment, first, &mut placed);
                if doubt.is_none() {
                    next = Some(first + segment.entries.len() as u64);
                }
                (first, doubt)
            }
        };
        placed.push(Placed {
            segment,
            first,
            doubt,
        });
    }
    placed.sort_by_key(|it| it.first);
    placed
}

/// Uses the entries behind the damage if the snapshot has all before them. Returns their index.
fn skip_covered_damage(segment: &mut Segment, last: u64, base: Position) -> Option<u64> {
    let entries = mem::take(&mut segment.last_entries);
    let first = last + 1 - entries.len() as u64;
    (!entries.is_empty() && first <= base.index + 1).then(|| {
        segment.entries = entries;
        first
    })
}

/// Says why an open segment of libdqlite may not begin at the index `first`.
fn doubt(open: &Segment, first: u64, earlier: &mut [Placed]) -> Option<String> {
    if open.entries.is_empty() {
        return None;
    }
    if let Some(closed) = repeated_segment(open, first, earlier) {
        return Some(format!(
            "repeats the beginning of {closed}; delete it if this directory was copied over an \
             older copy, and otherwise rename it to {}",
            SegmentName::Open(first)
        ));
    }
    let is_bad = |it: &&mut Placed| it.lacks_index() && it.segment.ending != Ending::Clean;
    let bad = &mut earlier.iter_mut().find(is_bad)?.segment;
    // A later write proves that the bad batch was synced.
    if let Ending::Torn(what) = &bad.ending {
        bad.ending = Ending::Damaged(format!("{what}, and {} goes on", open.name));
    }
    Some(format!("follows the damaged {}", bad.name))
}

/// Finds the closed segment of which this open segment is an old copy.
fn repeated_segment(open: &Segment, first: u64, earlier: &[Placed]) -> Option<SegmentName> {
    // All barriers of a term are equal, and they revert nothing.
    if open.entries.iter().all(|it| it.kind == EntryKind::Barrier) {
        return None;
    }
    let before = |index: u64| {
        earlier
            .iter()
            .find_map(|it| it.entry(index.checked_sub(1)?))
    };
    let mut same = earlier
        .iter()
        .filter(|it| it.segment.entries.starts_with(&open.entries));
    // A program that writes the same values in a cycle also repeats the entry before.
    let is_cycle = same.clone().any(|it| before(it.first) == before(first));
    same.next().filter(|_| !is_cycle).map(|it| it.segment.name)
}
