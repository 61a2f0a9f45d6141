//! Rebuilds a database as an SQLite file.

use std::fs::File;

use dqlite_client::platform::FileExt as _;
use std::thread;
use std::time::{Duration, Instant};

use crate::archive::Archive;
use crate::archiver::HEARTBEAT;
use crate::capture::PAGE_BYTES;
use crate::error::{Error, Result};
use crate::index::{Database, Index};
use crate::layout::{Summary, recent_name};
use crate::record::{MAX_UNSEEN_TIME, Point};
use crate::time::Time;

/// A running archiver confirms a time within this time.
const CONFIRMATION_TIMEOUT: Duration = HEARTBEAT.saturating_add(MAX_UNSEEN_TIME);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Archive {
    /// Writes a database to `file` as it was at `at`, or at the newest point. Returns the time of
    /// the point. `on_progress` gets the bytes that are written, and those of the database.
    ///
    /// Every page is checked against its hash, and their sum against the leader's checksum.
    pub fn restore(
        &self,
        (database, at): (&str, Option<Time>),
        file: &File,
        on_progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Time> {
        if let Some(time) = at {
            self.wait_for(time)?;
        }
        let listing = self.existing_listing()?;
        let bases = listing.bases(at.unwrap_or(Time(u64::MAX)));
        let mut first_damage = None;
        // Each base gets a second attempt, because compaction may move pages during the first. An
        // older base helps if a snapshot is damaged.
        for base in bases.into_iter().flat_map(|base| [base; 2]) {
            let restored = self.index_at(base, at).and_then(|(index, time)| {
                write(self, find(&index, database, time)?, file, on_progress).map(|()| time)
            });
            match restored {
                Err(damage @ Error::Damaged(_)) => drop(first_damage.get_or_insert(damage)),
                restored => return restored,
            }
        }
        let origin = listing.origin().map(|snapshot| snapshot.time);
        Err(first_damage.unwrap_or_else(|| begins_at(origin.unwrap_or_default())))
    }

    /// The newest point, if its file can be read.
    pub(crate) fn newest_point(&self) -> Result<Option<Point>> {
        let Some(&first) = self.listing()?.recent.last() else {
            return Ok(None);
        };
        match self.read(&recent_name(first)) {
            Err(Error::Damaged(_)) => Ok(None),
            read => Ok(read?.records.last().map(|record| record.point)),
        }
    }

    /// Waits while a running archiver may be about to reach this time.
    fn wait_for(&self, time: Time) -> Result<()> {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        let is_near = |newest: Point| {
            newest.time < time && Time::now().max(time).since(newest.time) < CONFIRMATION_TIMEOUT
        };
        while Instant::now() < deadline && self.newest_point()?.is_some_and(is_near) {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn index_at(&self, base: Option<Summary>, at: Option<Time>) -> Result<(Index, Time)> {
        let (replay, following) = self.replay(base, at.unwrap_or(Time(u64::MAX)))?;
        if let (None, Some(first)) = (replay.point, following)
            && first.number == 1
        {
            return Err(begins_at(first.time));
        }
        let (index, time) = (replay.index?, replay.point.unwrap_or_default().time);
        at.map_or(Ok(()), |at| check_covered(at, time, following))?;
        Ok((index, time))
    }
}

/// Fails unless the point at `found` stands for the time `at`.
fn check_covered(at: Time, found: Time, following: Option<Point>) -> Result<()> {
    match following {
        None if at > found => Err(Error::NotCovered(format!(
            "the archive ends at {found}, before {at}; without a time, that point is restored"
        ))),
        Some(next) if next.ends_gap() && at > next.since => Err(Error::NotCovered(format!(
            "{at} is in a gap: nothing was archived between {} and {}; both can be restored",
            next.since, next.time
        ))),
        _ => Ok(()),
    }
}

fn begins_at(time: Time) -> Error {
    Error::NotCovered(format!("the archive begins later, at {time}"))
}

fn find<'a>(index: &'a Index, name: &str, time: Time) -> Result<&'a Database> {
    const MAX_NAMES: usize = 10;
    index.0.get(name).ok_or_else(|| {
        let mut names: Vec<_> = index.0.keys().take(MAX_NAMES).map(String::as_str).collect();
        names.extend((index.0.len() > MAX_NAMES).then_some("..."));
        names.extend(index.0.is_empty().then_some("none"));
        let names = names.join(", ");
        Error::NotCovered(format!(
            "the cluster had no database {name} at {time}; it had: {names}"
        ))
    })
}

fn write(
    archive: &Archive,
    database: &Database,
    file: &File,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<()> {
    let unwritten = |error| Error::Output(format!("cannot write the restored file: {error}"));
    let page_bytes = PAGE_BYTES as u64;
    let (mut done, total) = (0, database.pages.len() as u64 * page_bytes);
    file.set_len(total).map_err(unwritten)?;
    archive.read_pages(&[database], |_, number, page| {
        let offset = u64::from(number - 1) * page_bytes;
        file.write_all_at(page, offset).map_err(unwritten)?;
        done += page_bytes;
        on_progress(done, total);
        Ok(())
    })
}
