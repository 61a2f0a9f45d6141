//! Rebuilds a database as an SQLite file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;

use dqlite_client::internal::platform::FileExt as _;
use std::thread;
use std::time::{Duration, Instant};

use crate::archive::Archive;
use crate::archiver::{MAX_HEARTBEAT, MIN_HEARTBEAT};
use crate::capture::PAGE_BYTES;
use crate::clock::{Setback, Stretch};
use crate::error::{Error, Result};
use crate::index::{Database, Detail, Index};
use crate::layout::{Listing, Summary, recent_name};
use crate::notes::lacks_state;
use crate::record::{MAX_UNSEEN_TIME, Point, Record};
use crate::replay::Until;
use crate::time::Time;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The point that a restore goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The point with the highest number.
    Newest,
    /// The last point at or before this time. A time that the clock has shown twice is an error.
    Time(Time),
    /// The point with this number.
    Point(u64),
}

/// What a restore does if its point lacks commits of the database, because the leader could not
/// read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfBehind {
    /// It fails with [`Error::Unreadable`].
    Fail,
    /// It takes the last state before the point.
    LastState,
}

/// The state that a restore has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// It has the commits until this time.
    pub time: Time,
    /// Says why the state is older than the point, if it is.
    pub lack: Option<String>,
}

impl Archive {
    /// Writes a database as it was at the target. `create` gets its size, and returns the file,
    /// again for each attempt. `on_progress` gets the bytes that are written, and that size.
    ///
    /// Every page is checked against its hash, and their sum against the leader's checksum.
    pub fn restore(
        &self,
        database: &str,
        target: Target,
        if_behind: IfBehind,
        create: &mut dyn FnMut(u64) -> Result<File>,
        on_progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Restored> {
        let mut write_from = |index: &Index, time: Time| {
            let found = find(index, database, time)?;
            write(self, index, found, &create(found.bytes())?, on_progress)
        };

        self.with_index(self.until(target)?, |index, point| {
            if !index.behind.contains_key(database) {
                let time = point.time;
                write_from(index, time)?;
                return Ok(Restored { time, lack: None });
            }

            let last = self
                .last_states(&[database], index, point)?
                .remove(database);
            let lack = lacks_state(database, last.map(|state| state.time));
            let Some(state) = last.filter(|_| if_behind == IfBehind::LastState) else {
                return Err(Error::Unreadable(lack));
            };
            let time = state.time;
            self.with_index(Until::Number(state.point), |it, _| write_from(it, time))?;
            let lack = Some(lack);
            Ok(Restored { time, lack })
        })
    }

    /// Returns the point that a target names now, its time, and the names of its databases.
    pub fn databases_at(&self, target: Target) -> Result<(Target, Time, Vec<String>)> {
        self.with_index(self.until(target)?, |index, point| {
            let names: BTreeSet<_> = index.databases.keys().chain(index.behind.keys()).collect();
            let names = names.into_iter().cloned().collect();
            Ok((Target::Point(point.number), point.time, names))
        })
    }

    /// The names of the credentials that were revoked at the newest readable point. The flag is
    /// true if damage follows that point, and so may hide more names.
    pub fn revoked(&self) -> Result<(Vec<String>, bool)> {
        let replay = self.replay_all(Detail::Hashes)?;
        Ok((replay.revoked.unwrap_or_default(), replay.ends_with_damage))
    }

    pub(crate) fn until(&self, target: Target) -> Result<Until> {
        match target {
            Target::Newest => Ok(Until::Newest),
            Target::Point(number) => Ok(Until::Number(number)),
            Target::Time(time) => {
                self.wait_for(time)?;
                let setbacks = self.replay_all(Detail::Hashes)?.setbacks;
                self.locate(time, &setbacks)
            }
        }
    }

    /// Finds the only part of the chain that covers a time.
    pub(crate) fn locate(&self, time: Time, setbacks: &[Setback]) -> Result<Until> {
        let stretches = Stretch::all(setbacks).filter(|stretch| stretch.may_have(time));
        let candidates: Vec<_> = stretches.map(|it| Until::Time(time, it)).collect();
        if let [only] = candidates[..] {
            return Ok(only);
        }
        let found = candidates
            .iter()
            .map(|&until| self.with_index(until, |_, point| Ok(point)));
        only_point(time, found).map(|point| Until::Number(point.number))
    }

    /// Calls `work` with the index of a point, and again if `work` meets damage.
    pub(crate) fn with_index<T>(
        &self,
        until: Until,
        mut work: impl FnMut(&Index, Point) -> Result<T>,
    ) -> Result<T> {
        self.with_own_index(until, |index, point| work(&index, point))
    }

    /// The same for work that keeps the index.
    pub(crate) fn with_own_index<T>(
        &self,
        until: Until,
        mut work: impl FnMut(Index, Point) -> Result<T>,
    ) -> Result<T> {
        let listing = self.existing_listing()?;
        let bases = listing.bases(|snapshot| until.compare(snapshot.last, snapshot.time).is_gt());
        let mut first_damage = None;
        // Each base gets a second attempt, because compaction may move pages during the first. An
        // older base helps if a snapshot is damaged.
        for base in bases.into_iter().flat_map(|base| [base; 2]) {
            let indexed = self.index_at(base, until);
            match indexed.and_then(|(index, point)| work(index, point)) {
                Err(damage @ Error::Damaged(_)) => drop(first_damage.get_or_insert(damage)),
                result => return result,
            }
        }
        let origin = listing.origin().map(|snapshot| snapshot.time);
        Err(first_damage.unwrap_or_else(|| begins_at(origin.unwrap_or_default())))
    }

    /// The newest record, if its file can be read.
    pub(crate) fn newest_record(&self) -> Result<Option<Record>> {
        self.newest_record_in(&self.listing()?)
    }

    pub(crate) fn newest_record_in(&self, listing: &Listing) -> Result<Option<Record>> {
        let Some(&first) = listing.recent.last() else {
            return Ok(None);
        };
        match self.read(&recent_name(first)) {
            Err(Error::Damaged(_)) => Ok(None),
            read => Ok(read?.records.pop()),
        }
    }

    /// Waits while a running archiver may be about to reach this time.
    pub(crate) fn wait_for(&self, time: Time) -> Result<()> {
        let begun = Instant::now();
        let is_near = |record: Record| {
            let (newest, heartbeat) = (record.point.time, record.notes.heartbeat);
            let heartbeat = heartbeat
                .unwrap_or_default()
                .clamp(MIN_HEARTBEAT, MAX_HEARTBEAT);
            let waited = Time::now().max(time).since(newest).max(begun.elapsed());
            newest < time && waited < heartbeat + MAX_UNSEEN_TIME
        };
        while self.newest_record()?.is_some_and(is_near) {
            thread::sleep(POLL_INTERVAL.max(begun.elapsed() / 50));
        }
        Ok(())
    }

    fn index_at(&self, base: Option<Summary>, until: Until) -> Result<(Index, Point)> {
        let (replay, following) = self.replay(base, until, Detail::Locations)?;
        if let (None, Some(first)) = (replay.point, following)
            && first.number == 1
        {
            return Err(begins_at(first.time));
        }
        let (index, point) = (replay.index?, replay.point.unwrap_or_default());
        match until {
            Until::Time(at, _) => check_covered(at, point.time, following)?,
            Until::Number(number) if number != point.number => {
                let text = format!(
                    "the archive ends at point {}, before {number}",
                    point.number
                );
                return Err(Error::NotCovered(text));
            }
            Until::Number(_) | Until::Newest => {}
        }
        Ok((index, point))
    }
}

/// Takes what each stretch has at a time. Damage may hide a point, so it counts as one.
fn only_point(time: Time, found: impl Iterator<Item = Result<Point>>) -> Result<Point> {
    let (mut choices, mut uncovered) = (Vec::new(), Vec::new());
    for result in found {
        match result {
            Ok(_) | Err(Error::Damaged(_)) => choices.push(result),
            Err(Error::NotCovered(why)) => uncovered.push(why),
            Err(error) => return Err(error),
        }
    }
    let describe = |choice: &Result<Point>| match choice {
        Ok(point) => format!("\n  point {} at {}", point.number, point.time),
        Err(damage) => format!("\n  a point that cannot be read: {damage}"),
    };
    match choices.as_slice() {
        [] => Err(Error::NotCovered(
            uncovered.join("; after the clock was set back, "),
        )),
        [only] => only.clone(),
        _ => Err(Error::Ambiguous(format!(
            "{time} names {} points, because the leader's clock was set back. Choose one with \
             --point; a higher number was written later:{}",
            choices.len(),
            choices.iter().map(describe).collect::<String>()
        ))),
    }
}

/// Fails unless the point at `found` stands for the time `at`.
fn check_covered(at: Time, found: Time, following: Option<Point>) -> Result<()> {
    match following {
        None if at > found => Err(Error::NotCovered(format!(
            "the archive ends at {found}, before {at}; leave out the time to restore that end"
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

pub(crate) fn find<'a>(index: &'a Index, name: &str, time: Time) -> Result<&'a Database> {
    const MAX_NAMES: usize = 10;
    index.databases.get(name).ok_or_else(|| {
        let mut names: Vec<_> = index
            .databases
            .keys()
            .take(MAX_NAMES)
            .map(String::as_str)
            .collect();
        names.extend((index.databases.len() > MAX_NAMES).then_some("..."));
        names.extend(index.databases.is_empty().then_some("none"));
        let names = names.join(", ");
        Error::NotCovered(format!(
            "the cluster had no database {name} at {time}; it had: {names}. `dqlite archive \
             list` shows the last time of a dropped database, which works as --at"
        ))
    })
}

fn write(
    archive: &Archive,
    index: &Index,
    database: &Database,
    file: &File,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<()> {
    let (mut done, total) = (0, database.bytes());
    file.set_len(total).map_err(unwritten)?;
    archive.read_pages(index, &[database], |number, page| {
        let offset = offset_of(number);
        file.write_all_at(page, offset).map_err(unwritten)?;
        done += PAGE_BYTES as u64;
        on_progress(done, total);
        Ok(())
    })?;
    Ok(())
}

/// The place of a page in an SQLite file.
pub(crate) fn offset_of(number: u32) -> u64 {
    u64::from(number - 1) * PAGE_BYTES as u64
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
pub(crate) fn unwritten(error: io::Error) -> Error {
    Error::Output(format!("cannot write the restored file: {error}"))
}
