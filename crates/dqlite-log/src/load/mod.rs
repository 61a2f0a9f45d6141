//! The one loader. The start, `doctor` and `recover` all get their verdict here.
//!
//! [`load`] changes nothing. It reads the newest intact snapshot and all segments, and `chain`
//! decides which entries continue the snapshot. `repair` then makes the files say the same.

mod chain;
mod placement;
mod repair;
mod snapshots;

use std::collections::BTreeSet;
use std::{io, panic, thread};

use self::chain::Fate;
use self::placement::Placed;
use self::snapshots::{Flaw, Snapshots, read_snapshots};
use crate::damage::Damage;
use crate::directory::Directory;
use crate::entry::{Entry, Position};
use crate::metadata::Metadata;
use crate::names::{self, SnapshotName};
use crate::segment::Segment;
use crate::snapshot::{Decode, Description, THREADED_BYTES};

/// The readable part of a directory, and what is wrong with the rest.
#[derive(Debug)]
pub struct Loaded<T> {
    /// The term and the vote.
    pub metadata: Metadata,
    /// The newest intact snapshot.
    pub snapshot: Option<LoadedSnapshot<T>>,
    /// Damage to data that was synced. A node must not use the log without a word.
    pub damage: Vec<Damage>,
    /// Damage that costs nothing, because the snapshot or another segment has the entries.
    pub harmless_damage: Vec<Damage>,
    /// What a caller must accept to use the log.
    pub needs: Tolerance,
    /// True if the node has stored entries behind the readable ones.
    pub is_cut: bool,
    /// All segments, by the index of their first entry.
    segments: Vec<(Placed, Fate)>,
    /// The files of snapshots that are incomplete, and of those that are damaged.
    unfinished: Vec<String>,
    damaged_snapshots: Vec<String>,
}

/// An intact snapshot.
#[derive(Debug)]
pub struct LoadedSnapshot<T> {
    /// The names of its files.
    pub name: SnapshotName,
    /// Its place in the log.
    pub description: Description,
    /// Its decoded content.
    pub state: T,
}

/// How much damage a caller accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tolerance {
    /// No damage.
    None,
    /// Damage in the last closed segment or behind it. The entries from there on are lost.
    DamagedEnd,
    /// Any damage.
    Salvage,
}

/// Reads and judges a directory, and changes nothing. Fails only if the disk does.
pub fn load<T: Send>(directory: &dyn Directory, decode: Decode<'_, T>) -> io::Result<Loaded<T>> {
    let names = directory.list()?;
    let (snapshots, segments) = read_files(directory, &names, decode)?;
    let newest = names::snapshots(&names).last().map(|it| it.last);
    let base = snapshots
        .intact
        .as_ref()
        .map(|it| it.name.last)
        .unwrap_or_default();
    let segments = chain::judge(
        base,
        placement::place(segments, base, newest.unwrap_or_default()),
    );
    let mut loaded = Loaded {
        metadata: Metadata::default(),
        snapshot: snapshots.intact,
        damage: Vec::new(),
        harmless_damage: Vec::new(),
        needs: Tolerance::None,
        is_cut: false,
        segments,
        unfinished: Vec::new(),
        damaged_snapshots: Vec::new(),
    };
    let (metadata, damage) = Metadata::load(directory, &names, loaded.end().term)?;
    (loaded.metadata, loaded.damage) = (metadata, damage);
    loaded.judge_snapshots(&names, snapshots.unusable);
    loaded.judge_segments();
    Ok(loaded)
}

impl<T> Loaded<T> {
    /// The index of the first entry, which is at most the one behind the snapshot.
    pub fn first_index(&self) -> u64 {
        self.log()
            .next()
            .map_or(self.base().index + 1, |it| it.first)
    }

    /// The readable entries.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.log().flat_map(|it| &it.segment.entries)
    }

    /// The readable entries, without a copy.
    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        let log = self
            .segments
            .into_iter()
            .filter(|(_, fate)| fate.is_in_log());
        log.flat_map(|(it, _)| it.segment.entries)
    }

    /// The highest term and the last index in snapshot and entries; zeros without both.
    pub fn end(&self) -> Position {
        Position {
            term: self
                .entries()
                .map(|it| it.term)
                .fold(self.base().term, u64::max),
            index: self
                .log()
                .last()
                .map_or(self.base().index, |it| it.end() - 1),
        }
    }

    fn base(&self) -> Position {
        self.snapshot
            .as_ref()
            .map(|it| it.name.last)
            .unwrap_or_default()
    }

    fn log(&self) -> impl Iterator<Item = &Placed> {
        self.segments
            .iter()
            .filter(|(_, fate)| fate.is_in_log())
            .map(|(it, _)| it)
    }

    fn judge_snapshots(&mut self, names: &BTreeSet<String>, unusable: Vec<(SnapshotName, Flaw)>) {
        let has_gap = self
            .segments
            .iter()
            .any(|(_, fate)| matches!(fate, Fate::Unreachable(_)));
        let (base, end) = (self.base().index, self.end().index);
        for (name, flaw) in unusable {
            let is_needed = name.last.index > end;
            let lacks = |file: String, what: &str| {
                Some(Damage::new(
                    file,
                    format!("{what}, and the log does not reach back to its beginning"),
                ))
            };
            let damage = match flaw {
                Flaw::Damaged(damage) => Some(damage),
                Flaw::Empty if is_needed => lacks(name.data(), "is empty"),
                Flaw::NoDescription if is_needed => lacks(name.meta(), "is missing"),
                Flaw::NoData if is_needed && has_gap && end == base => {
                    lacks(name.data(), "is missing")
                }
                _ => None,
            };
            let files = name.files().into_iter().filter(|it| names.contains(it));
            if let (Some(damage), false, true) = (&damage, is_needed, names.contains(names::PAGES))
            {
                // The older root and the log have all entries, and the page file keeps that root.
                self.harmless_damage.push(damage.clone());
                self.unfinished.extend(files);
            } else if let Some(damage) = damage {
                self.is_cut |= is_needed;
                self.damage.push(damage);
                self.damaged_snapshots.extend(files);
            } else {
                self.unfinished.extend(files);
            }
        }
    }

    fn judge_segments(&mut self) {
        if !self.damage.is_empty() {
            self.needs = Tolerance::Salvage;
        }
        for (placed, fate) in &self.segments {
            let named = |what: &str| Damage::new(placed.segment.name.to_string(), what);
            match fate.problem() {
                // The first gap explains why all later segments are out of reach.
                Some(_) if self.is_cut && matches!(fate, Fate::Unreachable(_)) => {}
                Some(what) => self.damage.push(named(what)),
                None => self.harmless_damage.extend(placed.damage().map(named)),
            }
            self.is_cut |= fate.problem().is_some();
        }
        self.needs = self
            .needs
            .max(chain::needed_tolerance(&self.segments, self.end().index));
    }
}

/// Reads a large snapshot on a second thread, beside the segments.
fn read_files<T: Send>(
    directory: &dyn Directory,
    names: &BTreeSet<String>,
    decode: Decode<'_, T>,
) -> io::Result<(Snapshots<T>, Vec<Segment>)> {
    let snapshots = || read_snapshots(directory, names, decode);
    let segments = names::segments(names)
        .into_iter()
        .map(|it| Segment::read(directory, it));
    let newest = names::snapshots(names).pop_last();
    if newest.map_or(Ok(0), |it| directory.open(&it.data())?.size())? < THREADED_BYTES {
        return Ok((snapshots()?, segments.collect::<io::Result<_>>()?));
    }
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("dqlite-load".to_owned());
        let snapshots = thread.spawn_scoped(scope, snapshots)?;
        let segments = segments.collect::<io::Result<_>>()?;
        Ok((
            snapshots
                .join()
                .unwrap_or_else(|it| panic::resume_unwind(it))?,
            segments,
        ))
    })
}
