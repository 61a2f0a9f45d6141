//! The names of the files in an archive, and what follows from a list of them. PURE.
//!
//! | name | contents |
//! |---|---|
//! | `recent/FIRST` | the records of one upload, and their last pages |
//! | `packs/FIRST-LAST-TIME-PAGES` | consecutive records; `TIME` is that of the first |
//! | `snapshots/NUMBER-TIME-PAGES` | a full record that repeats a point |
//! | `pages/NUMBER-RANDOM` | pages; a snapshot after `NUMBER` makes them unnecessary |
//!
//! `PAGES` counts the pages of the records. The newest file in `recent` is never deleted.

use std::cmp::Reverse;

use crate::capture::PAGE_BYTES;
use crate::page_list::LISTED_PAGE_BYTES;
use crate::record::Record;
use crate::time::Time;

pub(crate) const RECENT: &str = "recent";
pub(crate) const PACKS: &str = "packs";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const PAGES: &str = "pages";

/// The pages in one file.
pub(crate) const MAX_FILE_PAGES: u32 = 1024;

/// A pack or a snapshot, as its name describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) time: Time,
    pub(crate) pages: u64,
}

/// The files with records, in the order of the chain.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) recent: Vec<u64>,
    pub(crate) packs: Vec<Summary>,
    /// Packs whose records are all in other packs.
    pub(crate) spare_packs: Vec<Summary>,
    pub(crate) snapshots: Vec<Summary>,
}

impl Summary {
    pub(crate) fn of(records: &[Record]) -> Option<Self> {
        let (first, last) = (records.first()?.point, records.last()?.point);
        Some(Self {
            first: first.number,
            last: last.number,
            time: first.time,
            pages: records.iter().map(Record::page_count).sum(),
        })
    }

    pub(crate) fn pack_name(&self) -> String {
        let (first, last, time, pages) = (self.first, self.last, self.time.0, self.pages);
        format!("{PACKS}/{first:012}-{last:012}-{time}-{pages}")
    }

    pub(crate) fn snapshot_name(&self) -> String {
        let (number, time, pages) = (self.last, self.time.0, self.pages);
        format!("{SNAPSHOTS}/{number:012}-{time}-{pages}")
    }

    fn of_pack(name: &str) -> Option<Self> {
        numbers(name).map(Self::of_numbers)
    }

    fn of_snapshot(name: &str) -> Option<Self> {
        numbers(name).map(|[number, time, pages]| Self::of_numbers([number, number, time, pages]))
    }

    const fn of_numbers([first, last, time, pages]: [u64; 4]) -> Self {
        Self {
            first,
            last,
            time: Time(time),
            pages,
        }
    }
}

impl Listing {
    /// Takes the names within the three directories. Names of other forms are ignored.
    pub(crate) fn new(recent: &[String], packs: &[String], snapshots: &[String]) -> Self {
        let mut listing = Self::default();
        listing.recent.extend(recent_numbers(recent));
        listing.recent.sort_unstable();
        let snapshots = snapshots.iter().filter_map(|it| Summary::of_snapshot(it));
        listing.snapshots.extend(snapshots);
        listing.snapshots.sort_by_key(|snapshot| snapshot.last);
        let mut packs: Vec<_> = packs.iter().filter_map(|it| Summary::of_pack(it)).collect();
        packs.sort_by_key(|pack| (pack.first, Reverse(pack.last)));
        for pack in packs {
            if listing.packs.last().is_some_and(|it| it.last >= pack.last) {
                listing.spare_packs.push(pack);
            } else {
                listing.packs.push(pack);
            }
        }
        listing
    }

    /// The highest number in a name; 0 if the archive is empty.
    pub(crate) fn highest_number(&self) -> u64 {
        let summaries = self.packs.last().into_iter().chain(self.snapshots.last());
        let numbers = summaries
            .map(|it| it.last)
            .chain(self.recent.last().copied());
        numbers.max().unwrap_or(0)
    }

    /// Returns true if the end of the chain is lost. Compaction never deletes the newest recent
    /// file, so packs and snapshots cannot exist without one.
    pub(crate) fn lacks_newest(&self) -> bool {
        self.recent.is_empty() && self.highest_number() > 0
    }

    /// The lowest number in a name.
    pub(crate) fn lowest_number(&self) -> Option<u64> {
        let summaries = self.packs.first().into_iter().chain(self.snapshots.first());
        summaries
            .map(|it| it.first)
            .chain(self.recent.first().copied())
            .min()
    }

    /// The snapshot with which the archive begins; `None` if it begins with the first record.
    pub(crate) fn origin(&self) -> Option<Summary> {
        let has_first = self.recent.first() == Some(&1) || self.is_packed(1);
        self.snapshots.first().copied().filter(|_| !has_first)
    }

    /// From where a point can be rebuilt, the nearest first. `None` stands for the first record
    /// that is left. A point before the origin has no base.
    pub(crate) fn bases(&self, is_after_point: impl Fn(&Summary) -> bool) -> Vec<Option<Summary>> {
        let snapshots = self.snapshots.iter().rev().filter(|it| !is_after_point(it));
        let mut bases: Vec<_> = snapshots.copied().map(Some).collect();

        // Even if the first records have expired, a full record may follow damaged snapshots.
        if !bases.is_empty() || self.origin().is_none() {
            bases.push(None);
        }
        bases
    }

    pub(crate) fn is_packed(&self, number: u64) -> bool {
        let after = self.packs.partition_point(|pack| pack.first <= number);
        self.packs[..after]
            .last()
            .is_some_and(|it| it.last >= number)
    }

    /// The files that have the records from this one on.
    pub(crate) fn files_from(&self, number: u64) -> Vec<String> {
        let packs = self.packs.iter().filter(|pack| pack.last >= number);
        let mut files: Vec<_> = packs.map(|pack| (pack.first, pack.pack_name())).collect();
        let is_needed = |first: &&u64| **first >= number && !self.is_packed(**first);
        let recent = self.recent.iter().filter(is_needed);
        files.extend(recent.map(|&first| (first, recent_name(first))));
        files.sort();
        files.into_iter().map(|(_, name)| name).collect()
    }
}

/// Estimates the memory for the contents of a file. Only a pack has its size in its name.
pub(crate) fn expected_bytes(name: &str) -> u64 {
    let pack = name.strip_prefix(PACKS).and_then(|it| it.strip_prefix('/'));
    match pack.and_then(Summary::of_pack) {
        Some(pack) => pack.pages.saturating_mul(LISTED_PAGE_BYTES as u64),
        None => u64::from(MAX_FILE_PAGES) * PAGE_BYTES as u64,
    }
}

pub(crate) fn recent_name(first: u64) -> String {
    format!("{RECENT}/{first:012}")
}

pub(crate) fn recent_numbers(names: &[String]) -> impl Iterator<Item = u64> {
    names.iter().filter_map(|name| Some(numbers::<1>(name)?[0]))
}

pub(crate) fn pages_name(number: u64, random: u64) -> String {
    format!("{PAGES}/{number:012}-{random}")
}

/// The number in a name within `pages`.
pub(crate) fn pages_number(name: &str) -> Option<u64> {
    numbers(name).map(|[number, _]| number)
}

fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = name.split('-').map(|part| part.parse().ok()).collect();
    numbers?.try_into().ok()
}
