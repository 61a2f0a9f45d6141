//! Decides whether a log may add to an archive. PURE.
//!
//! Raft's index and term cannot decide that: a copy of a machine reaches the same numbers with
//! other entries. So the leader commits a [`Mark`] after the entries that it hands to an archiver.
//! A log that has the mark of a point also has the commits of that point.
//!
//! A copy of a stopped node has all marks. Only its new address tells it from the original, and
//! only an operator knows whether it replaces the original. So a log that has *moved* adds to no
//! archive from before the move, until `dqlite archive claim`.

/// Says that a leader has handed out its log up to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Stands for one term of one process. The number is random, so no copy repeats it.
    pub leadership: u64,
    /// The last entry that was captured.
    pub position: u64,
}

/// What a log knows of its past.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The last mark of each leadership, the oldest first.
    pub marks: Vec<Mark>,
    /// A random number for each `dqlite recover`.
    pub recoveries: Vec<u64>,
    /// A random number for the last change of the address, unless an operator has confirmed it.
    pub last_move: Option<u64>,
}

/// The log that an archive follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timeline {
    /// The number of timelines before this one.
    pub(crate) number: u64,
    /// `None` if no stored record of the archive has a mark.
    pub(crate) mark: Option<Mark>,
    /// The recoveries that the archive has seen. Each begins a timeline only once.
    pub(crate) recoveries: Vec<u64>,
    /// The leaderships that have proved to be those of copies.
    pub(crate) copies: Vec<u64>,
    /// That of the log which has added the last point.
    pub(crate) last_move: Option<u64>,
}

/// Why a log may add a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The log has the commits of the last point.
    Continues,
    /// The log is the result of a new recovery.
    Recovered,
    /// Another log has added points, although the leader before them still leads. So the other log
    /// is a copy: one of an idle cluster, which lacked no commit, or one that was recovered.
    Original,
}

impl Lineage {
    fn position_of(&self, leadership: u64) -> Option<u64> {
        let mark = self.marks.iter().find(|it| it.leadership == leadership);
        mark.map(|mark| mark.position)
    }
}

impl Timeline {
    pub(crate) fn leadership(&self) -> Option<u64> {
        self.mark.map(|mark| mark.leadership)
    }

    /// Returns true if the log has got a new address since the last point.
    pub(crate) fn precedes_move_of(&self, log: &Lineage) -> bool {
        log.last_move.is_some() && log.last_move != self.last_move
    }

    /// Returns `None` if the log is refused.
    ///
    /// `is_behind` says that the log ends before the position of the last point. For a capture
    /// without a lineage, nothing else is known. `stored` is the leadership of the last point that
    /// this archiver has stored.
    pub(crate) fn admit(
        &self,
        log: Option<&Lineage>,
        is_behind: bool,
        stored: Option<u64>,
    ) -> Option<Admission> {
        let Some(log) = log else {
            return (!is_behind).then_some(Admission::Continues);
        };
        let has = |mark: Mark| log.position_of(mark.leadership) >= Some(mark.position);
        let still_leads = log
            .marks
            .last()
            .is_some_and(|it| Some(it.leadership) == stored);
        if log
            .recoveries
            .iter()
            .any(|id| !self.recoveries.contains(id))
        {
            Some(Admission::Recovered)
        } else if self.copies.iter().any(|&id| log.position_of(id).is_some()) {
            None
        } else if !is_behind && self.mark.is_none_or(has) {
            Some(Admission::Continues)
        } else {
            (still_leads && self.leadership() != stored).then_some(Admission::Original)
        }
    }

    /// The timeline of the point that an admitted log adds.
    pub(crate) fn next(&self, log: Option<&Lineage>, admission: Admission) -> Self {
        let mut next = self.clone();
        let Some(log) = log else {
            return next;
        };
        match admission {
            Admission::Continues => {}
            Admission::Recovered => next.copies.retain(|&id| log.position_of(id).is_none()),
            Admission::Original => next.copies.extend(self.leadership()),
        }
        next.number += u64::from(admission != Admission::Continues);
        next.mark = log.marks.last().copied();
        next.last_move = log.last_move;
        let is_new = |id: &&u64| !self.recoveries.contains(id);
        next.recoveries.extend(log.recoveries.iter().filter(is_new));
        next
    }
}
