//! Turns the captures of the leader into records.

use std::time::Instant;

use super::queue::Item;
use super::{HEARTBEAT, RETRY_PAUSE, Session};
use crate::capture::{Capture, Change, MAX_REQUESTED_PAGES, PAGE_BYTES, Source, page_hash};
use crate::error::{Error, Result};
use crate::index::Index;
use crate::record::{MAX_UNSEEN_TIME, Point, Record};
use crate::time::Time;

pub(super) struct Recorder<'a> {
    session: &'a Session<'a>,
    /// The last point in the archive or in the queue.
    last: Option<Point>,
    /// The index at that point. Without one, the next record is full.
    index: Option<Index>,
    next_number: u64,
    /// The last time at which the cluster was seen in the state of that point.
    seen: Time,
    /// When this session has queued a record last.
    recorded: Option<Instant>,
    is_clock_behind: bool,
}

impl<'a> Recorder<'a> {
    /// Continues the chain in the archive.
    pub(super) fn resume(session: &'a Session<'a>, trusts_archive: bool) -> Result<Self> {
        let archiver = session.archiver;
        // If another archiver adds a record after this listing, the first upload is a conflict.
        let listed = archiver.archive.listing()?.highest_number();
        let replay = archiver.archive.replay_all()?;
        let replayed = replay.point.map_or(0, |point| point.number);
        if let Err(damage) = &replay.index
            && listed > 0
        {
            archiver.warn(format!("{damage}; all databases are uploaded again"));
        }
        let is_usable = trusts_archive && replayed >= listed;
        Ok(Self {
            session,
            last: replay.point,
            index: replay.index.ok().filter(|_| is_usable),
            next_number: replayed.max(listed).saturating_add(1),
            seen: replay.point.unwrap_or_default().time,
            recorded: None,
            is_clock_behind: false,
        })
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
                    RETRY_PAUSE
                }
                Ok(()) if !is_last => archiver.interval.saturating_sub(begun.elapsed()),
                ended => return ended,
            };
            archiver.stop.wait(pause);
        }
        Ok(())
    }

    fn record(&mut self, source: &mut dyn Source, is_last: bool) -> Result<()> {
        let archiver = self.session.archiver;
        let mut capture = source.capture(archiver.archived().unwrap_or_default())?;
        self.check(&capture)?;
        let databases = std::mem::take(&mut capture.databases);
        let known = self.index.as_ref();
        let changes = known.unwrap_or(&Index::default()).changes_to(databases);
        let record = Record {
            point: self.point(&capture, changes.is_empty()),
            is_full: known.is_none(),
            changes,
            extents: Vec::new(),
        };
        let point = record.point;
        let is_due = is_last || self.recorded.is_none_or(|it| it.elapsed() >= HEARTBEAT);
        if record.changes.is_empty() && !is_due && !point.ends_gap() {
            self.seen = point.time;
            return Ok(());
        }
        if let Err(error) = self.copy_pages(source, &record.changes) {
            self.session.queue.push(Item::Cancel);
            return Err(error);
        }
        self.index.get_or_insert_default().apply(&record)?;
        self.push(Item::Record(record))?;
        (self.last, self.seen) = (Some(point), point.time);
        (self.next_number, self.recorded) = (point.number + 1, Some(Instant::now()));
        Ok(())
    }

    fn check(&mut self, capture: &Capture) -> Result<()> {
        let archiver = self.session.archiver;
        if let Some(last) = self.last.filter(|last| last.cluster != capture.cluster) {
            return Err(Error::Settings(format!(
                "{} is the archive of the cluster {:016x}, and this is the cluster {:016x}; \
                 choose another place",
                archiver.archive, last.cluster, capture.cluster
            )));
        }
        let is_behind = self.seen.since(capture.time) > MAX_UNSEEN_TIME;
        if is_behind && !self.is_clock_behind {
            archiver.warn(format!(
                "the leader's clock shows {}, and the archive is at {}; new points get that time \
                 until the clock has reached it",
                capture.time, self.seen
            ));
        }
        self.is_clock_behind = is_behind;
        Ok(())
    }

    fn point(&self, capture: &Capture, is_unchanged: bool) -> Point {
        let time = capture.time.max(Time(self.seen.0.saturating_add(1)));
        // Without a new entry in the log, nothing has happened while nobody looked.
        let was_idle = |last: Point| is_unchanged && last.position == capture.position;
        Point {
            number: self.next_number,
            id: fastrand::u64(..),
            parent: self.last.map_or(0, |last| last.id),
            cluster: capture.cluster,
            position: capture.position,
            since: if self.last.is_none_or(was_idle) {
                time
            } else {
                self.seen
            },
            time,
        }
    }

    fn copy_pages(&self, source: &mut dyn Source, changes: &[Change]) -> Result<()> {
        for Change { name, pages, .. } in changes {
            for listed in pages.chunks(MAX_REQUESTED_PAGES) {
                let numbers: Vec<u32> = listed.iter().map(|&(number, _)| number).collect();
                let pages = source.pages(name, &numbers)?;
                let received = numbers.iter().zip(pages.chunks(PAGE_BYTES));
                let hashes = received.map(|(&number, page)| (number, page_hash(number, page)));
                if pages.len() != listed.len() * PAGE_BYTES || !hashes.eq(listed.iter().copied()) {
                    let text = format!("pages of {name} have arrived with wrong hashes");
                    return Err(Error::Cluster(text));
                }
                self.push(Item::Pages(self.next_number, pages))?;
            }
        }
        Ok(())
    }

    fn push(&self, item: Item) -> Result<()> {
        let is_queued = self.session.queue.push(item);
        let ended = || Error::Place("the upload has ended".to_owned());
        is_queued.then_some(()).ok_or_else(ended)
    }
}
