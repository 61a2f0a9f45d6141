//! Follows the chain of records, also while it is written and compacted.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::time::Duration;

use crate::archive::{Archive, missing};
use crate::clock::{Reading, Setback, Stretch};
use crate::envelope::corrupt;
use crate::error::{Error, Result};
use crate::index::{Detail, Index};
use crate::layout::{PAGES, RECENT, Summary};
use crate::record::{Contents, Point, Record};
use crate::time::Time;
use crate::timeline::Timeline;

/// What comes next in the chain.
pub(crate) enum Step<'a> {
    /// A record, with the name and the contents of its file.
    Record(&'a Record, (&'a str, &'a Contents)),
    /// Records are lost here.
    Damage(Error),
}

/// Where a replay ends.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    Newest,
    Number(u64),
    /// The last point of the stretch at or before the time.
    Time(Time, Stretch),
}

/// The state after some steps.
pub(crate) struct Replay {
    /// The last readable point.
    pub(crate) point: Option<Point>,
    /// The index at that point, or the damage that has broken the chain. A full record repairs it.
    pub(crate) index: Result<Index>,
    /// The clocks at that point.
    pub(crate) reading: Reading,
    /// The last timeline that a record has named.
    pub(crate) timeline: Timeline,
    /// The last retention time that a record has named.
    pub(crate) keep: Option<Duration>,
    pub(crate) setbacks: Vec<Setback>,
    /// The last revoked names that a record has listed.
    pub(crate) revoked: Option<Vec<String>>,
    /// True if damage follows the last readable record.
    pub(crate) ends_with_damage: bool,
    /// The last point that had an index.
    pub(crate) intact_until: Option<Point>,
    detail: Detail,
}

impl Until {
    /// Returns `Greater` for a point beyond the end.
    pub(crate) fn compare(self, number: u64, time: Time) -> Ordering {
        let is_passed = |setback: Setback| setback.number <= number;
        match self {
            Self::Number(last) => number.cmp(&last),
            Self::Time(_, stretch) if stretch.end.is_some_and(is_passed) => Ordering::Greater,
            Self::Time(last, stretch) if stretch.begin.is_none_or(is_passed) => time.cmp(&last),
            Self::Time(..) | Self::Newest => Ordering::Less,
        }
    }
}

impl Replay {
    pub(crate) fn new(detail: Detail) -> Self {
        Self {
            point: None,
            index: Err(Error::Damaged("the first record is missing".to_owned())),
            reading: Reading::default(),
            timeline: Timeline::default(),
            keep: None,
            setbacks: Vec::new(),
            revoked: None,
            ends_with_damage: false,
            intact_until: None,
            detail,
        }
    }

    pub(crate) fn apply(&mut self, record: &Record) {
        self.note_setbacks(record);
        self.reading = record.reading();
        self.keep = record.notes.keep.or(self.keep);
        if let Some(timeline) = &record.notes.timeline {
            self.timeline.clone_from(timeline);
        }
        self.ends_with_damage = false;
        if record.notes.revoked.is_some() {
            self.revoked.clone_from(&record.notes.revoked);
        }
        let before = self.point.replace(record.point);
        if record.is_full {
            self.index = Ok(Index::new(self.detail));
        }
        let Ok(index) = &mut self.index else {
            return;
        };
        let time = record.point.time;
        let applied = if record.is_full || before.is_some_and(|it| it.id == record.point.parent) {
            index.apply(record)
        } else {
            let text = format!("the point {time} belongs to another chain");
            Err(Error::Damaged(text))
        };
        match applied {
            Ok(()) => self.intact_until = Some(record.point),
            Err(damage) => self.break_off(&damage),
        }
    }

    fn note_setbacks(&mut self, record: &Record) {
        let (number, to) = (record.point.number, record.point.time);
        // The time of the point before also shows a setback within lost records.
        let from = record.point.since.max(self.reading.time);
        if self.point.is_none() {
            self.setbacks.clone_from(&record.notes.setbacks);
        } else if to < from {
            self.setbacks.push(Setback { number, from, to });
        }
    }

    pub(crate) fn break_off(&mut self, damage: &Error) {
        self.index = Err(self.with_last_point(damage));
        self.ends_with_damage = true;
    }

    /// Adds the point to which a restore can go instead.
    pub(crate) fn with_last_point(&self, damage: &Error) -> Error {
        match self.intact_until {
            Some(Point { time, .. }) => {
                Error::Damaged(format!("{damage}; the last point before it is {time}"))
            }
            None => damage.clone(),
        }
    }
}

impl Archive {
    /// Visits the records from the number `next` on.
    pub(crate) fn walk(
        &self,
        mut next: u64,
        mut visit: impl FnMut(Step<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        // Compaction may have moved what seems lost. So it must be lost in a new listing, too.
        let (mut suspect, mut is_reported) = (None, false);
        'listing: loop {
            let listing = self.listing()?;
            let names = listing.files_from(next);
            for (name, read) in self.read_all(&names) {
                let (contents, damage) = match read {
                    Ok(contents) => {
                        let hole = hole_before(&contents, next).filter(|_| !is_reported);
                        (contents, hole)
                    }
                    Err(damage @ Error::Damaged(_)) => (Contents::default(), Some(damage)),
                    Err(error) => return Err(error),
                };
                if let Some(damage) = damage {
                    if suspect.replace(next) != Some(next) {
                        continue 'listing;
                    }
                    is_reported = true;
                    if visit(Step::Damage(damage))?.is_break() {
                        return Ok(());
                    }
                }
                for record in &contents.records {
                    if record.point.number < next {
                        continue;
                    }
                    (next, is_reported) = (record.point.number.saturating_add(1), false);
                    if visit(Step::Record(record, (name, &contents)))?.is_break() {
                        return Ok(());
                    }
                }
            }

            if !listing.lacks_newest() || is_reported {
                return Ok(());
            }
            if suspect.replace(next) == Some(next) {
                let text = format!("the newest records are missing: {RECENT} has no file");
                return visit(Step::Damage(Error::Damaged(text))).map(drop);
            }
        }
    }

    /// Replays from a snapshot, or from the first record. Also returns the point after the end.
    pub(crate) fn replay(
        &self,
        base: Option<Summary>,
        until: Until,
        detail: Detail,
    ) -> Result<(Replay, Option<Point>)> {
        let (mut replay, mut following) = (Replay::new(detail), None);
        if let Some(snapshot) = base {
            replay.apply(&self.read_snapshot(snapshot)?);
        }
        let compare = |point: Point| until.compare(point.number, point.time);
        self.walk(base.map_or(1, |it| it.last.saturating_add(1)), |step| {
            let is_reached = replay.intact_until.is_some_and(|it| compare(it).is_eq());
            match step {
                Step::Damage(_) if is_reached => return Ok(ControlFlow::Break(())),
                Step::Record(record, _) if compare(record.point).is_gt() => {
                    following = Some(record.point);
                    return Ok(ControlFlow::Break(()));
                }
                Step::Record(record, _) => replay.apply(record),
                Step::Damage(damage) => replay.break_off(&damage),
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((replay, following))
    }

    /// Replays to the newest point, from the newest snapshot that can be read.
    pub(crate) fn replay_all(&self, detail: Detail) -> Result<Replay> {
        for base in self.listing()?.bases(|_| false) {
            match self.replay(base, Until::Newest, detail) {
                Err(Error::Damaged(_)) if base.is_some() => {}
                replayed => return Ok(replayed?.0),
            }
        }
        unreachable!("the last base of the newest point is no snapshot")
    }

    /// Replays to the newest point. Its index is also damaged if a file of pages is missing.
    pub(crate) fn replay_checked(&self) -> Result<Replay> {
        let mut replay = self.replay_all(Detail::Hashes)?;
        let Ok(index) = &replay.index else {
            return Ok(replay);
        };
        match self.check_page_files(index) {
            Err(damage @ Error::Damaged(_)) => replay.index = Err(damage),
            checked => checked?,
        }
        Ok(replay)
    }

    /// Fails with [`Error::Damaged`] if a file of pages of this index is missing.
    pub(crate) fn check_page_files(&self, index: &Index) -> Result<()> {
        let present = self.page_files()?;
        let mut needed = index.files.keys().filter(|name| name.starts_with(PAGES));
        match needed.find(|name| !present.contains(*name)) {
            Some(name) => Err(missing(name)),
            None => Ok(()),
        }
    }

    pub(crate) fn read_snapshot(&self, snapshot: Summary) -> Result<Record> {
        let name = snapshot.snapshot_name();
        let record = self.read(&name)?.records.pop();
        record.ok_or_else(|| corrupt(&name, "it has no record"))
    }
}

fn hole_before(contents: &Contents, next: u64) -> Option<Error> {
    let first = contents.records.first()?.point.number;
    (first > next).then(|| {
        let last = first - 1;
        Error::Damaged(format!("the records {next} to {last} are missing"))
    })
}
