//! Rebuilds many databases of one point together, because they share the files of an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlite_client::internal::platform::{self, FileExt as _};

use crate::archive::Archive;
use crate::capture::{PAGE_BYTES, page_hash};
use crate::error::{Error, Result};
use crate::index::{Database, Detail, Index};
use crate::notes::lacks_state;
use crate::record::Point;
use crate::replay::Until;
use crate::restore::{IfBehind, Restored, Target, find, offset_of, unwritten};
use crate::time::Time;

/// All databases at one point of an archive.
#[derive(Debug)]
pub struct WholePoint {
    archive: Archive,
    index: Index,
    point: Point,
    revoked: Vec<String>,
    may_lack_revoked: bool,
}

/// A database that [`WholePoint::restore`] has written.
#[derive(Clone, Debug)]
pub struct RestoredFile {
    /// Where it is.
    pub path: PathBuf,
    /// Which state it has.
    pub restored: Restored,
    checksum: u64,
}

/// A database that is being restored.
struct Job<'a> {
    name: &'a str,
    path: PathBuf,
    /// The state to write, or why there is none.
    state: Result<Restored>,
    /// The checksum of the written file; `None` before the first attempt.
    written: Option<Result<u64>>,
}

impl Archive {
    /// Finds the point that a target names now, and builds its index.
    pub fn whole_point(&self, target: Target) -> Result<WholePoint> {
        let archive = Self {
            cache: Some(Arc::default()),
            ..self.clone()
        };
        if let Target::Time(time) = target {
            archive.wait_for(time)?;
        }

        // One replay gives the revocations, the setbacks, and the index of the newest point.
        let is_newest = target == Target::Newest;
        let newest = archive.replay_all(if is_newest {
            Detail::Locations
        } else {
            Detail::Hashes
        })?;
        let indexed = newest.index.ok().zip(newest.point).filter(|_| is_newest);

        let (index, point) = if let Some(indexed) = indexed {
            indexed
        } else {
            let until = match target {
                Target::Time(time) => archive.locate(time, &newest.setbacks)?,
                Target::Newest | Target::Point(_) => archive.until(target)?,
            };
            archive.with_own_index(until, |index, point| Ok((index, point)))?
        };
        Ok(WholePoint {
            archive,
            index,
            point,
            revoked: newest.revoked.unwrap_or_default(),
            may_lack_revoked: newest.ends_with_damage,
        })
    }
}

impl WholePoint {
    /// The archive that has the point.
    pub const fn archive(&self) -> &Archive {
        &self.archive
    }

    /// The number of the point, which stays the same while the archive grows.
    pub const fn target(&self) -> Target {
        Target::Point(self.point.number)
    }

    /// The time of the point.
    pub const fn time(&self) -> Time {
        self.point.time
    }

    /// The names of the databases, also of those that are behind.
    pub fn names(&self) -> Vec<&str> {
        let names = self.index.databases.keys().chain(self.index.behind.keys());
        let names: BTreeSet<_> = names.map(String::as_str).collect();
        names.into_iter().collect()
    }

    /// The size of a database; 0 if only an earlier point has its pages.
    pub fn bytes_of(&self, database: &str) -> u64 {
        self.index
            .databases
            .get(database)
            .map_or(0, Database::bytes)
    }

    /// The same as [`Archive::revoked`].
    pub fn revoked(&self) -> (Vec<String>, bool) {
        (self.revoked.clone(), self.may_lack_revoked)
    }

    /// Writes databases to new files in `directory`, with the checks of [`Archive::restore`].
    /// Returns a result for each: a damaged file fails only the databases that need it.
    pub fn restore(
        &self,
        databases: &[&str],
        if_behind: IfBehind,
        directory: &Path,
        on_progress: &mut dyn FnMut(u64, u64),
    ) -> Vec<Result<RestoredFile>> {
        let mut jobs = Vec::new();
        let mut by_point: BTreeMap<u64, Vec<&mut Job<'_>>> = BTreeMap::new();
        let mut points = Vec::new();
        for (&name, state) in databases.iter().zip(self.states(databases, if_behind)) {
            points.push(state.as_ref().ok().map(|(point, _)| *point));
            jobs.push(Job {
                name,
                // The names of databases are arbitrary text, and never paths.
                path: directory.join(format!("{}.db", jobs.len())),
                state: state.map(|(_, restored)| restored),
                written: None,
            });
        }

        for (job, point) in jobs.iter_mut().zip(points) {
            if let Some(point) = point {
                by_point.entry(point).or_default().push(job);
            }
        }
        for (point, mut jobs) in by_point {
            self.write_point(point, &mut jobs, on_progress);
        }
        jobs.into_iter().map(Job::finish).collect()
    }

    /// The state to write of each database, and the number of a point that has its pages.
    fn states(&self, databases: &[&str], if_behind: IfBehind) -> Vec<Result<(u64, Restored)>> {
        let is_behind = |name: &&str| self.index.behind.contains_key(*name);
        let behind: Vec<&str> = databases.iter().copied().filter(is_behind).collect();
        let last_states = self.archive.last_states(&behind, &self.index, self.point);

        let state_of = |name: &&str| {
            if !is_behind(name) {
                let time = self.point.time;
                return Ok((self.point.number, Restored { time, lack: None }));
            }

            let last = last_states.as_ref().map_err(Error::clone)?.get(name);
            let lack = lacks_state(name, last.map(|state| state.time));
            let Some(state) = last.filter(|_| if_behind == IfBehind::LastState) else {
                return Err(Error::Unreadable(lack));
            };
            let (time, lack) = (state.time, Some(lack));
            Ok((state.point, Restored { time, lack }))
        };
        databases.iter().map(state_of).collect()
    }

    /// Gives each job a result. Those that meet damage get the further attempts of `with_index`.
    fn write_point(
        &self,
        number: u64,
        jobs: &mut [&mut Job<'_>],
        on_progress: &mut dyn FnMut(u64, u64),
    ) {
        let mut attempt = |index: &Index, point: Point| {
            write_due(&self.archive, index, point.time, jobs, on_progress)?;
            match jobs.iter().find_map(|job| job.damage()) {
                Some(damage) => Err(damage.clone()),
                None => Ok(()),
            }
        };
        if number == self.point.number && attempt(&self.index, self.point).is_ok() {
            return;
        }

        if let Err(error) = self.archive.with_index(Until::Number(number), attempt) {
            for job in jobs.iter_mut().filter(|job| job.is_due()) {
                job.note(Err(error.clone()));
            }
        }
    }
}

impl RestoredFile {
    /// Fails unless the file at `path` still has the pages that were written. Call it after a sync.
    ///
    /// The file was closed while others were written. Linux may forget a failed write-back of a
    /// closed file, and a read then gives zeros without an error.
    pub fn check(&self, path: &Path) -> Result<()> {
        if checksum_of(path).map_err(unwritten)? != self.checksum {
            let text = format!("the disk has not stored {}", path.display());
            return Err(Error::Output(text));
        }
        Ok(())
    }
}

impl Job<'_> {
    fn damage(&self) -> Option<&Error> {
        match &self.written {
            Some(Err(damage @ Error::Damaged(_))) => Some(damage),
            _ => None,
        }
    }

    fn is_due(&self) -> bool {
        self.written.is_none() || self.damage().is_some()
    }

    /// The first damage stays, because it is the nearest to the point.
    fn note(&mut self, written: Result<u64>) {
        if self.damage().is_none() || !matches!(written, Err(Error::Damaged(_))) {
            self.written = Some(written);
        }
    }

    fn finish(self) -> Result<RestoredFile> {
        Ok(RestoredFile {
            restored: self.state?,
            checksum: self.written.expect("each job with a state has a result")?,
            path: self.path,
        })
    }
}

/// Makes one attempt at the jobs that are due. Only one of their files is open at a time.
fn write_due(
    archive: &Archive,
    index: &Index,
    time: Time,
    jobs: &mut [&mut Job<'_>],
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<()> {
    let (mut begun, mut databases) = (Vec::new(), Vec::new());
    for job in jobs.iter_mut().filter(|job| job.is_due()) {
        let created = find(index, job.name, time).and_then(|database| {
            let file = platform::create_private_file(&job.path).map_err(unwritten)?;
            file.set_len(database.bytes()).map_err(unwritten)?;
            Ok(database)
        });
        match created {
            Ok(database) => {
                begun.push(job);
                databases.push(database);
            }
            Err(error) => job.note(Err(error)),
        }
    }

    let (mut done, total) = (0, databases.iter().map(|it| it.bytes()).sum());
    let results = archive.read_pages_of_each(index, &databases, |position, pages| {
        let opened = File::options().write(true).open(&begun[position].path);
        let file = opened.map_err(unwritten)?;
        for &(number, page) in pages {
            let written = file.write_all_at(page, offset_of(number));
            written.map_err(unwritten)?;
        }
        done += (pages.len() * PAGE_BYTES) as u64;
        on_progress(done, total);
        Ok(())
    })?;

    for ((job, database), result) in begun.into_iter().zip(databases).zip(results) {
        job.note(result.map(|()| database.checksum));
    }
    Ok(())
}

fn checksum_of(path: &Path) -> io::Result<u64> {
    let file = File::open(path)?;
    let page_count = file.metadata()?.len() / PAGE_BYTES as u64;
    let mut reader = BufReader::with_capacity(16 * PAGE_BYTES, file);

    let (mut page, mut checksum) = ([0; PAGE_BYTES], 0_u64);
    for number in (1..=u32::MAX).take_while(|&number| u64::from(number) <= page_count) {
        reader.read_exact(&mut page)?;
        checksum = checksum.wrapping_add(page_hash(number, &page));
    }
    Ok(checksum)
}
