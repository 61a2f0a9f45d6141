//! Decides which segments form the log behind a snapshot, and what the others are. PURE.

use super::Tolerance;
use super::placement::Placed;
use crate::entry::{EntryKind, Position};
use crate::names::SegmentName;

/// What a segment is to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The segment is a part of the log.
    Used,
    /// The readable entries are the end of the log. This damage has destroyed those behind them.
    Cut(String),
    /// The segment has nothing that the snapshot or the log lacks, or the snapshot has replaced it.
    Leftover,
    /// The segment has entries that the log needs, but they are damaged or lie behind a gap.
    Unreachable(String),
    /// The segment contradicts the log, or its place is unknown.
    Foreign(String),
}

impl Fate {
    pub(super) const fn is_in_log(&self) -> bool {
        matches!(self, Self::Used | Self::Cut(_))
    }

    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Used | Self::Leftover => None,
            Self::Cut(what) | Self::Unreachable(what) | Self::Foreign(what) => Some(what),
        }
    }
}

/// The segments that continue a snapshot without a gap.
struct Chain<'a> {
    all: &'a [Placed],
    /// The end of the snapshot; zeros without one.
    base: Position,
    links: Vec<&'a Placed>,
    /// The index behind the last entry of the chain.
    next: u64,
}

/// Judges the segments, which are in the order of their entries.
pub(super) fn judge(base: Position, segments: Vec<Placed>) -> Vec<(Placed, Fate)> {
    let mut chain = Chain {
        all: &segments,
        base,
        links: Vec::new(),
        next: base.index + 1,
    };
    chain.extend_forwards();
    chain.extend_backwards();
    let fates: Vec<_> = segments.iter().map(|it| chain.fate(it)).collect();
    segments.into_iter().zip(fates).collect()
}

/// What a caller must accept to use a log that ends at the index `end`.
pub(super) fn needed_tolerance(segments: &[(Placed, Fate)], end: u64) -> Tolerance {
    let mut bad = segments.iter().filter(|(_, fate)| fate.problem().is_some());
    let Some((first, fate)) = bad.next() else {
        return Tolerance::None;
    };
    let is_at_end =
        end > 0 && first.first <= end + 1 && bad.all(|(it, _)| it.segment.name.is_open());
    if is_at_end && first.damage().is_some() && !matches!(fate, Fate::Foreign(_)) {
        Tolerance::DamagedEnd
    } else {
        Tolerance::Salvage
    }
}

impl<'a> Chain<'a> {
    fn extend_forwards(&mut self) {
        let mut term = self.base.term;
        while let Some(link) = self.best(|it| self.continues(it, term)) {
            term = link.segment.entries.last().map_or(term, |it| it.term);
            self.next = link.end();
            self.links.push(link);
        }
    }

    fn continues(&self, placed: &Placed, term: u64) -> bool {
        // Only the first link may begin within the snapshot.
        let is_adjacent = placed.first == self.next || self.links.is_empty();
        placed.entry(self.next).is_some_and(|entry| {
            let has_members = self.next > 1 || entry.kind == EntryKind::Members;
            is_adjacent && has_members && entry.may_follow(term)
        })
    }

    /// Adds the intact segments that the snapshot covers, for members that lag.
    fn extend_backwards(&mut self) {
        let mut first = self.links.first().map_or(self.next, |it| it.first);
        while let Some(link) = self.best(|it| it.end() == first && it.damage().is_none()) {
            first = link.first;
            self.links.push(link);
        }
    }

    /// The segment that reaches furthest. A truncation or a copy can leave a shorter twin.
    fn best(&self, fits: impl Fn(&Placed) -> bool) -> Option<&'a Placed> {
        let usable = self
            .all
            .iter()
            .filter(|it| it.doubt.is_none() && it.first < it.end());
        let fitting = usable.filter(|it| fits(it) && !self.contradicts_snapshot(it));
        fitting.max_by_key(|it| (it.end(), it.damage().is_none(), !it.segment.name.is_open()))
    }

    fn contradicts_snapshot(&self, placed: &Placed) -> bool {
        let Position { term, index } = self.base;
        match placed.entry(index) {
            Some(entry) => entry.term != term,
            None => {
                placed.first > index
                    && placed
                        .entry(placed.first)
                        .is_some_and(|it| !it.may_follow(term))
            }
        }
    }

    /// Returns true for a part of the log that the leader's snapshot has replaced. Libdqlite
    /// removes that log only after it has written the snapshot.
    fn is_replaced(&self, placed: &'a Placed) -> bool {
        let before = |it: &&'a Placed| {
            self.all
                .iter()
                .find(|other| other.end() == it.first && other.first < it.first)
        };
        let log = std::iter::successors(Some(placed), before);
        log.take_while(|it| !self.contains(it))
            .any(|it| self.contradicts_snapshot(it))
    }

    fn contains(&self, placed: &Placed) -> bool {
        self.links
            .iter()
            .any(|it| it.segment.name == placed.segment.name)
    }

    /// The damage in this segment, if it has destroyed entries that the chain lacks.
    fn loss(&self, placed: &Placed) -> Option<String> {
        let is_lost = match placed.segment.name {
            SegmentName::Closed(_, last) => last >= self.next,
            SegmentName::Open(_) => placed.end() >= self.next,
            SegmentName::UpstreamOpen(_) => true,
        };
        placed.damage().filter(|_| is_lost).map(str::to_owned)
    }

    fn fate(&self, placed: &'a Placed) -> Fate {
        let (first, next) = (placed.first, self.next);
        if self.contains(placed) {
            self.loss(placed).map_or(Fate::Used, Fate::Cut)
        } else if let Some(doubt) = &placed.doubt {
            Fate::Foreign(doubt.clone())
        } else if !placed.lacks_index() && self.is_replaced(placed) {
            Fate::Leftover
        } else if let Some(conflict) = self.conflict(placed) {
            Fate::Foreign(conflict)
        } else if let Some(damage) = self.loss(placed) {
            Fate::Unreachable(damage)
        } else if placed.lacks_index() && first == placed.end() {
            Fate::Leftover
        } else if first > next {
            Fate::Unreachable(format!(
                "begins with entry {first}, but its first index should have been {next}"
            ))
        } else if placed.end() > next || placed.lacks_index() {
            Fate::Foreign(format!(
                "does not continue the log at entry {next}; it may be left from an older copy of \
                 this directory"
            ))
        } else {
            Fate::Leftover
        }
    }

    /// Finds an entry behind the snapshot that the chain has in another version.
    fn conflict(&self, placed: &Placed) -> Option<String> {
        self.links.iter().find_map(|link| {
            let start = placed.first.max(link.first).max(self.base.index + 1);
            let mut shared = start..placed.end().min(link.end());
            let index = shared.find(|index| placed.entry(*index) != link.entry(*index))?;
            Some(format!(
                "entry {index} differs in {}; one of the two is left from an older copy of this \
                 directory",
                link.segment.name
            ))
        })
    }
}
