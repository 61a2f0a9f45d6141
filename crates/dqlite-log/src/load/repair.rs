//! Makes the files of a directory say what the loader has decided.
//!
//! A crash can interrupt any step. The order of the steps makes the next load find the same log.

use std::io::{self, Write as _};
use std::thread;
use std::time::SystemTime;

use super::Loaded;
use super::chain::Fate;
use super::placement::Placed;
use crate::block_writer::{PIECE_BYTES, create_atomically};
use crate::directory::Directory;
use crate::encoding::to_usize;
use crate::entry::{Entry, EntryKind};
use crate::members::{self, Member};
use crate::names::{ASIDE_PREFIX, SegmentName, TEMPORARY_PREFIX};
use crate::segment::{self, Ending};

/// A file system needs up to a second to free a gigabyte, so a thread frees larger files.
const SLOW_REMOVAL_BYTES: u64 = 64 << 20;

impl<T> Loaded<T> {
    /// Leaves only closed, synced segments with the readable entries. Damaged files are set aside,
    /// so the caller must first compare [`needs`](Self::needs) with what it tolerates.
    pub fn repair(&self, directory: &dyn Directory) -> io::Result<()> {
        // A killed process leaves names that are not durable, and the verdict rests on them.
        directory.sync()?;
        remove_temporary_files(directory)?;
        self.metadata.repair(directory)?;
        for damage in &self.harmless_damage {
            tracing::warn!("{damage}; no entry is lost, but check the disk");
        }
        self.repair_segments(directory)?;
        for name in &self.damaged_snapshots {
            directory.rename(name, &aside(name))?;
        }
        self.unfinished
            .iter()
            .try_for_each(|name| directory.remove(name))?;
        directory.sync()
    }

    /// Repairs the directory, and appends a list of members without any election. This bootstraps
    /// a cluster in an empty directory, and recovers one in any other.
    ///
    /// The entry gets a new, stored term. Logs and snapshots are ordered by their terms first, so
    /// with an older term they would count as outdated.
    pub fn force_members(
        mut self,
        directory: &dyn Directory,
        members: &[Member],
    ) -> io::Result<()> {
        self.repair(directory)?;
        let (term, data) = (self.metadata.term() + 1, members::encode(members));
        self.metadata.store(directory, term, 0)?;
        let entry = Entry {
            term,
            kind: EntryKind::Members,
            data,
        };
        segment::create_closed(directory, self.end().index + 1, &[entry])
    }

    /// The open segments of libdqlite get their indexes from the segments before them. So those
    /// that do not belong to the log go first, and closed leftovers go last.
    fn repair_segments(&self, directory: &dyn Directory) -> io::Result<()> {
        let (log, others): (Vec<_>, Vec<_>) = self.segments.iter().partition(|it| it.1.is_in_log());
        let (mut late, early): (Vec<_>, Vec<_>) = (others.into_iter().rev())
            .partition(|(it, fate)| *fate == Fate::Leftover && !it.segment.name.is_open());
        // A repaired segment replaces a damaged twin, and has its name from then on.
        late.retain(|(it, _)| {
            log.iter()
                .all(|(used, _)| used.closed_name() != it.segment.name)
        });
        let mut all = early.into_iter().chain(log).chain(late);
        all.try_for_each(|(placed, fate)| repair_segment(directory, placed, fate))
    }
}

fn repair_segment(directory: &dyn Directory, placed: &Placed, fate: &Fate) -> io::Result<()> {
    let (segment, name) = (&placed.segment, &placed.segment.name.to_string());
    if let Ending::Torn(what) = &segment.ending {
        tracing::info!("{name}: drops a write that a crash has interrupted ({what})");
    }
    match fate {
        Fate::Leftover => directory.remove(name)?,
        Fate::Unreachable(_) | Fate::Foreign(_) => directory.rename(name, &aside(name))?,
        Fate::Used | Fate::Cut(_) if segment.name.is_open() => {
            if *fate != Fate::Used {
                copy(directory, name, &aside(name))?;
            }
            let (file, entries) = (directory.edit(name)?, placed.first..placed.end());
            segment::close(directory, segment.name, &*file, entries, segment.bytes)?;
        }
        Fate::Used if segment.ending == Ending::Clean => return Ok(()),
        Fate::Used | Fate::Cut(_) => {
            segment::create_closed(directory, placed.first, &segment.entries)?;
            if *fate != Fate::Used {
                directory.rename(name, &aside(name))?;
            } else if segment.name != placed.closed_name() {
                directory.remove(name)?;
            }
        }
    }
    directory.sync()
}

impl Placed {
    /// The name of a closed segment with the readable entries.
    const fn closed_name(&self) -> SegmentName {
        SegmentName::Closed(self.first, self.end() - 1)
    }
}

fn remove_temporary_files(directory: &dyn Directory) -> io::Result<()> {
    for name in directory
        .list()?
        .iter()
        .filter(|it| it.starts_with(TEMPORARY_PREFIX))
    {
        // An open file keeps its blocks until it is closed.
        let file = directory.open(name).ok();
        if let Err(reason) = directory.remove(name) {
            tracing::debug!("{reason}");
        }
        if let Some(file) = file.filter(|it| it.size().is_ok_and(|size| size > SLOW_REMOVAL_BYTES))
        {
            let thread = thread::Builder::new().name("dqlite-unlink".to_owned());
            drop(thread.spawn(move || drop(file)));
        }
    }
    Ok(())
}

fn copy(directory: &dyn Directory, from: &str, to: &str) -> io::Result<()> {
    let (source, mut buffer) = (directory.open(from)?, vec![0; PIECE_BYTES]);
    let size = source.size()?;
    create_atomically(directory, to, |output| {
        (0..size).step_by(PIECE_BYTES).try_for_each(|offset| {
            let piece = &mut buffer[..to_usize(size - offset).min(PIECE_BYTES)];
            source.read_at(piece, offset)?;
            output.write_all(piece)
        })
    })
}

fn aside(name: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{ASIDE_PREFIX}{}-{name}", now.as_nanos())
}
