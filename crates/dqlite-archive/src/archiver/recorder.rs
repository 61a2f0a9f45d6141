//! Turns the captures of the leader into records.

use std::time::{Duration, Instant};

use super::queue::Item;
use super::unreadable::{self, Unreadable};
use super::{DEFAULT_KEEP, MAX_HEARTBEAT, MIN_HEARTBEAT, RETRY_PAUSE, Session};
use crate::capture::{Capture, Change, MAX_REQUESTED_PAGES, PAGE_BYTES, Source, page_hash};
use crate::clock::{Movement, Reading};
use crate::error::{Error, Result};
use crate::index::Index;
use crate::notes::{Behind, Notes};
use crate::record::{Point, Record};
use crate::time::Time;
use crate::timeline::{Admission, Timeline};

/// The number of captures between two attempts at the pages that the leader could not read.
const CAPTURES_PER_PROBE: u32 = 4;

pub(super) struct Recorder<'a> {
    session: &'a Session<'a>,
    /// The last point in the archive or in the queue.
    last: Option<Point>,
    /// The index at that point. Without one, the next record is full.
    index: Option<Index>,
    timeline: Timeline,
    /// The retention time: the given one, or else the stored one if it exceeds the default.
    pub(super) keep: Duration,
    /// The revoked names at that point.
    revoked: Option<Vec<String>>,
    next_number: u64,
    /// The last time at which the cluster was seen in the state of that point.
    seen: Reading,
    /// When a record is due although nothing has changed.
    due: Instant,
    /// When this session has last seen a change.
    changed: Instant,
    unreadable: Unreadable,
}

impl<'a> Recorder<'a> {
    /// Continues the chain in the archive.
    pub(super) fn resume(session: &'a Session<'a>, trusts_archive: bool) -> Result<Self> {
        let archiver = session.archiver;
        // If another archiver adds a record after this listing, the first upload is a conflict.
        let listed = archiver.archive.listing()?.highest_number();
        let replay = archiver.archive.replay_checked()?;
        let replayed = replay.point.map_or(0, |point| point.number);
        if let Err(damage) = &replay.index
            && listed > 0
            && trusts_archive
        {
            archiver.report_damage(damage);
        }
        let is_usable = trusts_archive && replayed >= listed;
        Ok(Self {
            session,
            last: replay.point,
            index: replay.index.ok().filter(|_| is_usable),
            next_number: replayed.max(listed).saturating_add(1),
            timeline: replay.timeline,
            keep: archiver
                .keep
                .unwrap_or_else(|| replay.keep.unwrap_or_default().max(DEFAULT_KEEP)),
            revoked: replay.revoked,
            seen: replay.reading,
            due: Instant::now(),
            changed: Instant::now(),
            unreadable: Unreadable::default(),
        })
    }

    /// Returns true if the archive has no point yet.
    pub(super) const fn begins_archive(&self) -> bool {
        self.last.is_none()
    }

    /// The index that the next record continues; `None` if that record is full.
    pub(super) const fn index(&self) -> Option<&Index> {
        self.index.as_ref()
    }

    /// Records until the archiver stops, the session ends, or another node is responsible.
    pub(super) fn run(mut self, source: &mut dyn Source) -> Result<()> {
        let archiver = self.session.archiver;
        while !self.session.end.is_raised() {
            let (begun, is_last) = (Instant::now(), archiver.stop.is_raised());
            let pause = match self.record(source, is_last) {
                Err(Error::Cluster(_)) if !source.is_responsible() => break,
                Err(error @ Error::Cluster(_)) if !is_last => {
                    source.reset();
                    archiver.report(error);
                    // The next record shows that the failure has ended.
                    self.due = begun;
                    RETRY_PAUSE
                }
                Ok(()) if !is_last => archiver.interval.saturating_sub(begun.elapsed()),
                Ok(()) => return unreadable::lack(&self.behind()).map_or(Ok(()), Err),
                failed => return failed,
            };
            if archiver.stop.wait_or_wake(pause) {
                self.due = begun;
            }
        }
        Ok(())
    }

    fn record(&mut self, source: &mut dyn Source, is_last: bool) -> Result<()> {
        let mut capture = self.capture(source, is_last)?;
        let admission = self.admit(&capture)?;
        let timeline = self.timeline.next(capture.lineage.as_ref(), admission);
        let (now, movement) = match self.last {
            Some(_) => self.seen.next(capture.time, capture.uptime),
            None => (
                Reading::first(capture.time, capture.uptime),
                Movement::Regular,
            ),
        };
        let databases = std::mem::take(&mut capture.databases);
        let known = self.index.as_ref();
        let mut changes = known
            .unwrap_or(&Index::default())
            .changes_to(databases, capture.is_partial);
        changes.retain(|change| !self.unreadable.contains(&change.name));
        let behind = self.behind();
        let is_unchanged = changes.is_empty()
            && movement == Movement::Regular
            && admission == Admission::Continues;
        let point = self.point(&capture, is_unchanged);
        let revoked = capture.revoked.take().or_else(|| self.revoked.clone());
        let is_due = is_last
            || Instant::now() >= self.due
            || revoked != self.revoked
            || known.is_some_and(|known| known.behind != behind);
        let is_same_leader = timeline.leadership() == self.timeline.leadership();
        if is_unchanged && is_same_leader && !is_due && !point.ends_gap() {
            self.seen = now;
            return Ok(());
        }
        if !is_unchanged || is_last {
            self.changed = Instant::now();
        }
        let heartbeat = self.changed.elapsed().clamp(MIN_HEARTBEAT, MAX_HEARTBEAT);
        let record = Record {
            point,
            is_full: known.is_none(),
            changes,
            extents: Vec::new(),
            notes: Notes {
                steady: Some(now.steady),
                uptime: now.uptime,
                timeline: Some(timeline.clone()),
                keep: Some(self.keep),
                heartbeat: Some(heartbeat),
                setbacks: Vec::new(),
                revoked: revoked.clone(),
                behind,
            },
        };
        self.queue(source, record)?;
        self.announce(point, movement, admission);
        self.revoked = revoked;
        (self.last, self.seen, self.timeline) = (Some(point), now, timeline);
        (self.next_number, self.due) = (point.number + 1, Instant::now() + heartbeat);
        Ok(())
    }

    fn capture(&mut self, source: &mut dyn Source, is_last: bool) -> Result<Capture> {
        let archiver = self.session.archiver;
        let archived = archiver.archived().unwrap_or_default();
        let capture = match self.index {
            Some(_) => source.capture_changes(archived)?,
            None => source.capture(archived)?,
        };

        let pause = if is_last {
            Duration::ZERO
        } else {
            archiver.interval * CAPTURES_PER_PROBE
        };
        if !self.unreadable.probe(source, pause) {
            return Ok(capture);
        }

        // A capture lists only the changes since the one before, and the archive lacks older ones.
        source.reset();
        source.capture(archived)
    }

    /// The databases that the next record lacks.
    fn behind(&self) -> Behind {
        let with_time = |name: &String| (name.clone(), self.last_state_of(name));
        self.unreadable.names().map(with_time).collect()
    }

    /// The time of the last state of a database that the next record builds on.
    fn last_state_of(&self, database: &str) -> Option<Time> {
        let index = self.index.as_ref()?;
        match index.behind.get(database) {
            Some(time) => *time,
            None if index.databases.contains_key(database) => Some(self.last?.time),
            None => None,
        }
    }

    fn admit(&self, capture: &Capture) -> Result<Admission> {
        let archiver = self.session.archiver;
        let Some(last) = self.last else {
            return Ok(Admission::Continues);
        };
        if last.cluster != capture.cluster {
            return Err(Error::Settings(format!(
                "{} is the archive of the cluster {:016x}, and this is the cluster {:016x}; \
                 choose another place",
                archiver.archive, last.cluster, capture.cluster
            )));
        }
        let (log, stored) = (capture.lineage.as_ref(), *archiver.stored_leadership.lock());
        if log.is_some_and(|log| self.timeline.precedes_move_of(log)) {
            return Err(Error::Settings(format!(
                "the cluster has got a new address since {} was last written. If it replaces the \
                 original, run `dqlite archive claim` for it. If it is a copy, choose another \
                 place",
                archiver.archive
            )));
        }

        let admission = self
            .timeline
            .admit(log, capture.position < last.position, stored);
        admission.ok_or_else(|| {
            Error::Settings(format!(
                "the leader's log does not continue the archive {}, which ends with entry {} at \
                 {}: one of them comes from a copy of a data directory. If this cluster is the \
                 copy, choose another place. If it is the original, begin a new timeline: stop \
                 the copy and all nodes of this cluster, run `dqlite recover DIR --force --apply` \
                 with their data directories, and start only these nodes again",
                archiver.archive, last.position, last.time
            ))
        })
    }

    fn announce(&self, point: Point, movement: Movement, admission: Admission) {
        let (
            archiver,
            Point {
                number,
                since,
                time,
                ..
            },
        ) = (self.session.archiver, point);
        if movement == Movement::Jump {
            archiver.warn(format!(
                "the leader's clock has jumped from {since} to {time}, at point {number}; nothing \
                 expires because of the jump"
            ));
        }
        let cause = match admission {
            Admission::Continues => return,
            Admission::Recovered => "the cluster was recovered",
            Admission::Original => "a copy of this cluster has written the last points",
        };
        archiver.warn(format!(
            "{cause}; a new timeline begins with point {number} at {time}"
        ));
    }

    fn point(&self, capture: &Capture, is_unchanged: bool) -> Point {
        // Nothing has happened while nobody looked: a change and its reversal take two entries. The
        // one entry may be the mark of the leader before.
        let was_idle = |last: Point| is_unchanged && capture.position <= last.position + 1;
        Point {
            number: self.next_number,
            id: fastrand::u64(..),
            parent: self.last.map_or(0, |last| last.id),
            cluster: capture.cluster,
            position: capture.position,
            since: if self.last.is_none_or(was_idle) {
                capture.time
            } else {
                self.seen.time
            },
            time: capture.time,
        }
    }

    fn queue(&mut self, source: &mut dyn Source, mut record: Record) -> Result<()> {
        // Each round leaves out one more database.
        while let Err(error) = self.copy_pages(source, &record) {
            self.session.queue.push(Item::Cancel, record.page_count());
            let Error::Unreadable(reason) = error else {
                return Err(error);
            };

            let text = format!("{reason}; the other databases are still archived");
            self.session.archiver.warn(text);
            record
                .changes
                .retain(|it| !self.unreadable.contains(&it.name));
            record.notes.behind = self.behind();
        }

        let record_pages = record.page_count();
        self.index.get_or_insert_default().apply(&record)?;
        self.push(Item::Record(Box::new(record)), record_pages)
    }

    fn copy_pages(&mut self, source: &mut dyn Source, record: &Record) -> Result<()> {
        let record_pages = record.page_count();
        for Change { name, pages, .. } in &record.changes {
            for listed in pages.chunks(MAX_REQUESTED_PAGES) {
                let numbers: Vec<u32> = listed.iter().map(|&(number, _)| number).collect();
                let pages = self.unreadable.read(source, name, &numbers)?;
                let received = numbers.iter().zip(pages.chunks(PAGE_BYTES));
                let hashes = received.map(|(&number, page)| (number, page_hash(number, page)));
                if pages.len() != listed.len() * PAGE_BYTES || !hashes.eq(listed.iter().copied()) {
                    let text = format!("pages of {name} have arrived with wrong hashes");
                    return Err(Error::Cluster(text));
                }
                self.push(Item::Pages(self.next_number, pages), record_pages)?;
            }
        }
        Ok(())
    }

    fn push(&self, item: Item, record_pages: u64) -> Result<()> {
        let is_queued = self.session.queue.push(item, record_pages);
        let ended = || Error::Place("the upload has ended".to_owned());
        is_queued.then_some(()).ok_or_else(ended)
    }
}
