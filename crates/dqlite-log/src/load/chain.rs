//! Decides which segments form the log after a snapshot, and what the others are. PURE.
//!
//! The *chain* is the segments that form the log. It grows forwards from the last entry of the
//! snapshot, and then backwards. Each segment then gets a [`Verdict`]. With a snapshot up to entry
//! 11, and damage in the batch of entry 17:
//!
//! ```text
//! 1-4        Leftover      the snapshot has its entries, and 5-7 is gone
//! 8-9        Used          found backwards
//! 10-14      Used          has entry 12, the first after the snapshot
//! 15-19      Cut           the log ends with entry 16
//! open-020   Unreachable   lies after the lost entries 17 to 19
//! ```

use super::placement::PlacedSegment;
use crate::entry::{EntryKind, Position};
use crate::names::SegmentName;

/// What a segment is to the log. Each text describes the problem for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The segment is a part of the log.
    Used,
    /// The readable entries are the end of the log. This damage has destroyed those after them.
    Cut(String),
    /// The segment has nothing that the snapshot or the log lacks, or the snapshot has replaced it.
    Leftover,
    /// The segment has entries that the log needs, but they are damaged or lie after a gap.
    Unreachable(String),
    /// The segment contradicts the log, or its place is unknown.
    Inconsistent(String),
}

impl Verdict {
    pub(super) const fn is_in_log(&self) -> bool {
        matches!(self, Self::Used | Self::Cut(_))
    }

    /// Returns `None` if the segment has cost the log no entry.
    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Used | Self::Leftover => None,
            Self::Cut(what) | Self::Unreachable(what) | Self::Inconsistent(what) => Some(what),
        }
    }
}

/// The segments that continue a snapshot without a gap.
struct Chain<'a> {
    /// All segments of the directory, by the index of their first entry.
    all: &'a [PlacedSegment],
    /// The last entry of the snapshot; zeros without one.
    base: Position,
    /// The segments of the chain, in the order in which they were found.
    links: Vec<&'a PlacedSegment>,
    /// The index after the last entry of the chain.
    next_index: u64,
}

/// Judges the segments, which are in the order of their entries. `base` is the last entry of the
/// intact snapshot.
pub(super) fn judge(base: Position, segments: Vec<PlacedSegment>) -> Vec<(PlacedSegment, Verdict)> {
    let mut chain = Chain {
        all: &segments,
        base,
        links: Vec::new(),
        next_index: base.index + 1,
    };
    chain.extend_forwards();
    chain.extend_backwards();

    let verdicts: Vec<_> = segments.iter().map(|it| chain.verdict(it)).collect();
    let judged: Vec<_> = segments.into_iter().zip(verdicts).collect();

    assert_has_no_gap(base, &judged);
    judged
}

/// Raft numbers the loaded entries by counting them. After a gap, each would get a wrong index.
fn assert_has_no_gap(base: Position, segments: &[(PlacedSegment, Verdict)]) {
    let mut next_index = None;

    for (placed, verdict) in segments {
        if !verdict.is_in_log() {
            continue;
        }

        let fits = match next_index {
            None => (1..=base.index + 1).contains(&placed.first_index),
            Some(next_index) => placed.first_index == next_index,
        };
        assert!(fits, "the log has a gap before {}", placed.segment.name);
        next_index = Some(placed.next_index());
    }

    assert!(
        next_index.is_none_or(|next_index| next_index > base.index),
        "the log ends before the snapshot"
    );
}

impl<'a> Chain<'a> {
    /// Adds the segments with the entries after the snapshot.
    fn extend_forwards(&mut self) {
        let mut last_term = self.base.term;

        while let Some(link) = self.best(|placed| self.is_continued_by(placed, last_term)) {
            let last_entry = link.segment.entries.last().expect("a link has entries");
            last_term = last_entry.term;
            self.next_index = link.next_index();
            self.links.push(link);
        }
    }

    /// Returns true if the segment has the next entry of the chain, which ends in `last_term`.
    fn is_continued_by(&self, placed: &PlacedSegment, last_term: u64) -> bool {
        let Some(entry) = placed.entry(self.next_index) else {
            return false;
        };

        // Only the first link may begin earlier, within the snapshot.
        if !self.links.is_empty() && placed.first_index != self.next_index {
            return false;
        }

        // Each log begins with its members. If only libdqlite's `open-3` is left of a log, it is
        // placed at index 1, and only the kind of its first entry shows the mistake.
        if self.next_index == 1 && entry.kind != EntryKind::Members {
            return false;
        }

        entry.may_follow(last_term)
    }

    /// Adds the intact segments that the snapshot covers. A leader can then send entries instead
    /// of a snapshot to a member that lags.
    fn extend_backwards(&mut self) {
        let mut first_index = match self.links.first() {
            Some(oldest) => oldest.first_index,
            None => self.next_index,
        };

        while let Some(link) =
            self.best(|placed| placed.next_index() == first_index && placed.damage().is_none())
        {
            first_index = link.first_index;
            self.links.push(link);
        }
    }

    /// The usable segment that fits and reaches furthest; then an intact one; then a closed one.
    ///
    /// Two segments can begin with the same entry:
    ///
    /// - A truncation at entry 7 creates `5-6`, and crashes before it removes `5-9`. The
    ///   truncation has not ended, so `5-9` counts.
    /// - A copy over an older copy leaves `open-05` with the entries 5 and 6 beside `5-9`. With the
    ///   shorter segment, the log would lose the entries 7 to 9.
    fn best(&self, fits: impl Fn(&PlacedSegment) -> bool) -> Option<&'a PlacedSegment> {
        let candidates = (self.all.iter()).filter(|it| self.is_usable(it) && fits(it));

        candidates.max_by_key(|placed| {
            let is_intact = placed.damage().is_none();
            let is_closed = !placed.segment.name.is_open();
            (placed.next_index(), is_intact, is_closed)
        })
    }

    /// Returns true if the segment can be a link of a chain after this snapshot.
    fn is_usable(&self, placed: &PlacedSegment) -> bool {
        placed.doubt.is_none() && !placed.is_empty() && !self.contradicts_snapshot(placed)
    }

    /// Returns true if the segment belongs to another log than the snapshot does.
    ///
    /// If the snapshot ends with entry 7 of term 2, then `5-9` contradicts it with an entry 7 of
    /// another term. `10-12` contradicts it with an entry 10 of term 1, because terms never
    /// decrease.
    fn contradicts_snapshot(&self, placed: &PlacedSegment) -> bool {
        if let Some(entry) = placed.entry(self.base.index) {
            return entry.term != self.base.term;
        }

        let is_after_snapshot = placed.first_index > self.base.index;
        match placed.segment.entries.first() {
            Some(first) if is_after_snapshot => !first.may_follow(self.base.term),
            _ => false,
        }
    }

    /// Returns true for a part of the log that the leader's snapshot has replaced.
    ///
    /// Libdqlite removes that log only after it has written the snapshot, so a crash leaves both.
    /// The snapshot ends with entry 7 of term 2, and `5-9` has an entry 7 of term 1. Then `10-12`
    /// is replaced too, whatever its terms, because it continues `5-9`. It is no sign of a gap.
    fn is_replaced(&self, placed: &'a PlacedSegment) -> bool {
        let mut current = placed;

        while !self.contains(current) {
            if self.contradicts_snapshot(current) {
                return true;
            }
            match self.predecessor(current) {
                Some(previous) => current = previous,
                None => return false,
            }
        }
        false
    }

    /// A segment whose last entry lies just before the first entry of `placed`.
    fn predecessor(&self, placed: &PlacedSegment) -> Option<&'a PlacedSegment> {
        // An empty segment would be its own predecessor.
        (self.all.iter()).find(|it| !it.is_empty() && it.next_index() == placed.first_index)
    }

    fn contains(&self, placed: &PlacedSegment) -> bool {
        let name = placed.segment.name;
        self.links.iter().any(|link| link.segment.name == name)
    }

    /// The damage in this segment, if it has destroyed entries that the chain lacks.
    ///
    /// Damage in `2-4` costs nothing if the snapshot or another segment has entry 4.
    fn loss(&self, placed: &PlacedSegment) -> Option<String> {
        let damage = placed.damage()?;

        let has_lost_entries = match placed.segment.name {
            SegmentName::Closed(_, last) => last >= self.next_index,
            // The name has no last index. The damaged batch begins after the readable entries.
            SegmentName::Open(_) => placed.next_index() >= self.next_index,
            // The name has no index, so nothing proves that the chain has the damaged entries.
            SegmentName::UpstreamOpen(_) => true,
        };
        has_lost_entries.then(|| damage.to_owned())
    }

    /// Judges a segment when the chain is complete. The first rule that applies decides.
    fn verdict(&self, placed: &'a PlacedSegment) -> Verdict {
        if self.contains(placed) {
            return match self.loss(placed) {
                Some(damage) => Verdict::Cut(damage),
                None => Verdict::Used,
            };
        }

        // The other rules compare indexes, so they need a segment whose place is known.
        if let Some(doubt) = &placed.doubt {
            return Verdict::Inconsistent(doubt.clone());
        }

        // A replaced log may differ from the chain, be damaged, or lie after a gap. So this rule
        // precedes those three. It needs the index in the name: an open segment of libdqlite that
        // seems to contradict the snapshot may only be misplaced.
        if !placed.lacks_index() && self.is_replaced(placed) {
            return Verdict::Leftover;
        }

        if let Some(conflict) = self.conflict(placed) {
            return Verdict::Inconsistent(conflict);
        }

        if let Some(damage) = self.loss(placed) {
            return Verdict::Unreachable(damage);
        }

        // Libdqlite prepares empty open segments in advance. An empty `open-010` of ours says more:
        // the node had stored entry 9. So that segment goes on to the next rule.
        if placed.lacks_index() && placed.is_empty() {
            return Verdict::Leftover;
        }

        // The chain ends with `1-4`, and `5-9` is missing before `10-12`.
        let (first_index, next_index) = (placed.first_index, self.next_index);
        if first_index > next_index {
            return Verdict::Unreachable(format!(
                "begins with entry {first_index}, but its first index should have been {next_index}"
            ));
        }

        // The chain ends with entry 4 of term 2, and has refused an entry 5 of term 1.
        if placed.next_index() > next_index || placed.lacks_index() {
            return Verdict::Inconsistent(format!(
                "does not continue the log at entry {next_index}; it may be left from an older \
                 copy of this directory"
            ));
        }

        // The snapshot covers each entry of the segment, or the chain has an equal one.
        Verdict::Leftover
    }

    /// Finds an entry after the snapshot that the chain has in another version.
    ///
    /// An older copy of the directory has left `5-9`. The node has replaced entry 7 later, and the
    /// newer copy has `5-6` and `7-12`. Nothing says which entry 7 the cluster has committed.
    fn conflict(&self, placed: &PlacedSegment) -> Option<String> {
        for link in &self.links {
            let shared_start = placed.first_index.max(link.first_index);
            let shared_end = placed.next_index().min(link.next_index());

            for index in shared_start.max(self.base.index + 1)..shared_end {
                let both = placed.entry(index).zip(link.entry(index));
                if !both.is_some_and(|(one, other)| one.may_equal(other)) {
                    return Some(format!(
                        "entry {index} differs in {}; one of the two is left from an older copy of \
                         this directory",
                        link.segment.name
                    ));
                }
            }
        }
        None
    }
}
