//! Keeps the files few, restores fast, and the archive within its retention time.
//!
//! No point is lost before it expires. Each step leaves a complete archive, so the process may be
//! killed at any moment, and several may run at once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::archive::Archive;
use crate::capture::{Change, PAGE_BYTES};
use crate::clock::Reading;
use crate::error::{Error, Result};
use crate::index::{Detail, Index};
use crate::layout::{Listing, PAGES, Summary, pages_number, recent_name};
use crate::notes::{Notes, SnapshotNotes};
use crate::pages::{Group, PageWriter};
use crate::place::Deletion;
use crate::record::{Contents, Extent, Record};
use crate::replay::Until;
use crate::time::Time;

/// The number of small packs that become one.
const MERGED_PACKS: usize = 30;
/// A small pack has fewer records and pages.
const SMALL_PACK_RECORDS: u64 = 2 * MERGED_PACKS as u64 + 15;
const SMALL_PACK_PAGES: u64 = 100_000;
/// Each replay holds a whole pack in memory.
const MAX_MERGED_PAGES: u64 = 750_000;
const MAX_SNAPSHOT_AGE: Duration = Duration::from_hours(24);
/// A snapshot is also due when the records since the last one have this multiple of its pages.
const MAX_GROWTH: u64 = 4;
const MIN_GROWTH_PAGES: u64 = (1 << 30) / PAGE_BYTES as u64;

impl Archive {
    /// Packs the recent files. Takes a snapshot if one is due, and deletes what is not needed to
    /// restore the last `keep`.
    pub fn compact(&self, keep: Duration) -> Result<()> {
        self.compact_listed(&self.existing_listing()?, keep)
    }

    pub(crate) fn compact_listed(&self, listing: &Listing, keep: Duration) -> Result<()> {
        let deletions = [
            self.pack_recent(listing)?,
            self.merge_packs(&self.listing()?)?,
        ];
        let mut listing = self.listing()?;
        let Some(newest) = self
            .newest_record_in(&listing)?
            .map(|record| record.reading())
        else {
            return Ok(());
        };
        if is_snapshot_due(&listing, newest.time, keep) {
            // Another process may have packed the recent pages meanwhile.
            self.take_snapshot(&listing)
                .or_else(|_| self.take_snapshot(&listing))?;
            listing = self.listing()?;
        }
        if deletions.contains(&Deletion::Forbidden)
            || self.expire(&listing, newest, keep)? == Deletion::Forbidden
        {
            let text = format!("{self} forbids deletions, so only its lifecycle rules free space");
            return Err(Error::Place(text));
        }
        Ok(())
    }

    /// A damaged file stays, between two packs.
    fn pack_recent(&self, listing: &Listing) -> Result<Deletion> {
        let Some((&newest, older)) = listing.recent.split_last() else {
            return Ok(Deletion::Done);
        };
        let names = |is_packed: bool| -> Vec<String> {
            let chosen = older
                .iter()
                .filter(|it| listing.is_packed(**it) == is_packed);
            chosen.map(|&first| recent_name(first)).collect()
        };
        let (mut obsolete, unpacked) = (names(true), names(false));
        let mut writer = PageWriter::new(|name: &str, pages: Contents| self.create(name, pages));
        let mut records = Vec::new();
        for (name, read) in self.read_all(&unpacked) {
            let mut contents = match read {
                Err(Error::Damaged(_)) => continue,
                read => read?,
            };
            for mut record in std::mem::take(&mut contents.records) {
                for extent in std::mem::take(&mut record.extents) {
                    if extent.file != *name {
                        record.extents.push(extent);
                        continue;
                    }
                    for slot in (extent.first..).take(extent.count as usize) {
                        let lost = || Error::Damaged(format!("{name} lacks a page"));
                        let page = contents.page(slot).ok_or_else(lost)?;
                        writer.add(newest - 1, page, &mut record.extents)?;
                    }
                }
                records.push(record);
            }
            obsolete.push(name.clone());
        }
        writer.flush()?;
        let runs: Vec<_> = records.chunk_by(is_followed_by).map(<[_]>::len).collect();
        for length in runs {
            self.create_pack(records.drain(..length).collect())?;
        }
        let deletion = self.delete_all(&obsolete)?;
        // A damaged file must stay in the listings.
        if deletion == Deletion::Forbidden && obsolete.len() == older.len() {
            self.kept_recent.store(newest - 1, Ordering::Relaxed);
        }
        Ok(deletion)
    }

    fn merge_packs(&self, listing: &Listing) -> Result<Deletion> {
        let mut names: Vec<_> = mergeable(listing).iter().map(Summary::pack_name).collect();
        let files = self.read_all(&names).map(|(_, read)| Ok(read?.records));
        let records = match files.collect::<Result<Vec<_>>>() {
            Err(Error::Damaged(_)) => return Ok(Deletion::Done),
            files => files?.into_iter().flatten().collect(),
        };
        self.create_pack(records)?;
        names.extend(listing.spare_packs.iter().map(Summary::pack_name));
        self.delete_all(&names)
    }

    fn create_pack(&self, records: Vec<Record>) -> Result<()> {
        let Some(summary) = Summary::of(&records) else {
            return Ok(());
        };
        let pages = Vec::new();
        self.create(&summary.pack_name(), Contents { records, pages })
    }

    /// Copies the pages of the newest point within the archive, which also checks them.
    fn take_snapshot(&self, listing: &Listing) -> Result<()> {
        let mut replay = self.replay_all(Detail::Locations)?;
        let origin = listing.origin().map_or(0, |origin| origin.last);
        replay.setbacks.retain(|setback| setback.number > origin);
        let (index, point) = (replay.index?, replay.point.unwrap_or_default());
        let behind = index.behind.clone();
        let (changes, extents) = self.copy_pages(index, point.number)?;
        let record = Record {
            point,
            is_full: true,
            changes,
            extents,
            notes: Notes {
                steady: Some(replay.reading.steady),
                uptime: replay.reading.uptime,
                timeline: Some(replay.timeline),
                keep: replay.keep,
                heartbeat: None,
                setbacks: replay.setbacks,
                revoked: replay.revoked,
                behind,
            },
        };
        let (records, pages) = (vec![record], Vec::new());
        let summary = Summary::of(&records).expect("there is a record");
        self.create(&summary.snapshot_name(), Contents { records, pages })
    }

    /// Stores all pages again for a snapshot of this point. Returns their list and locations.
    fn copy_pages(&self, index: Index, point: u64) -> Result<(Vec<Change>, Vec<Extent>)> {
        let mut writer = PageWriter::new(|name: &str, pages: Contents| self.create(name, pages));
        let databases: Vec<_> = index.databases.values().collect();
        let mut extents = Vec::new();
        let order = self.read_pages(&index, &databases, |_, page| {
            writer.add(point, page, &mut extents)
        })?;
        writer.flush()?;
        Ok((list_pages(index, &order), extents))
    }

    /// The snapshots up to the last one that has reached the age `keep` and lacks no database. Its
    /// age must show in the steady time, in the leader's time and in that of this machine.
    ///
    /// If a database is behind in a snapshot, the points before it may have the only copy of that
    /// database. The first snapshot after a repair or a drop releases them, a whole `keep` later.
    fn expired<'a>(
        &self,
        snapshots: &'a [Summary],
        newest: Reading,
        keep: Duration,
    ) -> Result<&'a [Summary]> {
        let now = newest.time.min(Time::now());
        for (at, &snapshot) in snapshots.iter().enumerate().rev() {
            if snapshot.time > now.minus(keep) {
                continue;
            }
            let notes = self.snapshot_notes(snapshot)?;
            if notes.steady <= newest.steady.minus(keep) && !notes.is_behind {
                return Ok(&snapshots[..=at]);
            }
        }
        Ok(&[])
    }

    fn snapshot_notes(&self, snapshot: Summary) -> Result<SnapshotNotes> {
        let name = snapshot.snapshot_name();
        if let Some(&known) = self.known_snapshots.lock().get(&name) {
            return Ok(known);
        }

        let record = self.read_snapshot(snapshot)?;
        let notes = SnapshotNotes {
            steady: record.reading().steady,
            is_behind: !record.notes.behind.is_empty(),
        };
        self.known_snapshots.lock().insert(name, notes);
        Ok(notes)
    }

    /// Makes the newest expired snapshot the origin of the archive.
    fn expire(&self, listing: &Listing, newest: Reading, keep: Duration) -> Result<Deletion> {
        // The newest point may be intact, so damage is no reason to upload everything again.
        let postponed = |error| Error::Place(format!("nothing expires for now: {error}"));
        let expired = self.expired(&listing.snapshots, newest, keep);
        let Some((origin, older)) = expired.map_err(postponed)?.split_last() else {
            return Ok(Deletion::Done);
        };
        let packs = listing.packs.iter().filter(|pack| pack.last <= origin.last);
        let recent = listing.recent.iter().filter(|&&first| first < origin.last);
        let recent = recent.filter(|&first| Some(first) != listing.recent.last());
        let mut chain: Vec<_> = packs.map(|pack| (pack.first, pack.pack_name())).collect();
        chain.extend(recent.map(|&first| (first, recent_name(first))));
        chain.sort();
        if chain.is_empty() && older.is_empty() {
            return Ok(Deletion::Done);
        }
        self.check_snapshot(*origin).map_err(postponed)?;
        // One at a time and the oldest first, so that what remains has no hole.
        let older = older.iter().map(Summary::snapshot_name);
        for name in older.chain(chain.into_iter().map(|(_, name)| name)) {
            if self.place.delete(&name)? == Deletion::Forbidden {
                return Ok(Deletion::Forbidden);
            }
            self.known_snapshots.lock().remove(&name);
        }
        let Some(origin) = self.listing()?.origin() else {
            return Ok(Deletion::Done);
        };
        let mut pages = self.place.list(PAGES, "")?;
        pages.retain(|name| pages_number(name).is_some_and(|number| number < origin.last));
        let pages: Vec<_> = pages.iter().map(|name| format!("{PAGES}/{name}")).collect();
        self.delete_all(&pages)
    }

    /// Reads a snapshot completely, before the files that could replace it are deleted.
    fn check_snapshot(&self, snapshot: Summary) -> Result<()> {
        let until = Until::Number(snapshot.last);
        let index = self
            .replay(Some(snapshot), until, Detail::Locations)?
            .0
            .index?;
        let databases: Vec<_> = index.databases.values().collect();
        self.read_pages(&index, &databases, |_, _| Ok(())).map(drop)
    }
}

/// The changes of a full record whose pages were stored in this order.
fn list_pages(index: Index, order: &[Group]) -> Vec<Change> {
    // The locations are freed before the lists take their memory.
    let databases = index.databases.into_iter();
    let databases: Vec<_> = databases
        .map(|(name, it)| (name, it.checksum, it.hashes))
        .collect();
    let runs = order.chunk_by(|one, next| one.database == next.database);
    let changes = runs.map(|run| {
        let (name, checksum, hashes) = &databases[run[0].database];
        let numbers = run.iter().flat_map(|group| &group.numbers);
        Change {
            name: name.clone(),
            page_count: hashes.len().try_into().unwrap_or(u32::MAX),
            checksum: *checksum,
            pages: numbers.map(|&it| (it, hashes[it as usize - 1])).collect(),
        }
    });
    changes.collect()
}

fn is_followed_by(one: &Record, next: &Record) -> bool {
    one.point.number.checked_add(1) == Some(next.point.number)
}

/// The small and adjacent packs at the end, if they are enough.
fn mergeable(listing: &Listing) -> &[Summary] {
    let Some(first) = listing.packs.len().checked_sub(MERGED_PACKS) else {
        return &[];
    };
    let packs = &listing.packs[first..];
    let is_small = |pack: &Summary| {
        pack.last.saturating_sub(pack.first) < SMALL_PACK_RECORDS && pack.pages < SMALL_PACK_PAGES
    };
    let is_adjacent = |pair: &[Summary]| pair[0].last.checked_add(1) == Some(pair[1].first);
    let fits = || packs.iter().map(|pack| pack.pages).sum::<u64>() <= MAX_MERGED_PAGES;
    if packs.iter().all(is_small) && fits() && packs.windows(2).all(is_adjacent) {
        packs
    } else {
        &[]
    }
}

/// The first pack has all pages, and counts as a snapshot.
fn is_snapshot_due(listing: &Listing, now: Time, keep: Duration) -> bool {
    let Some(base) = listing.snapshots.last().or(listing.packs.first()) else {
        return false;
    };
    let later = listing.packs.iter().filter(|pack| pack.first > base.last);
    let growth = later.fold(0, |sum: u64, pack| sum.saturating_add(pack.pages));
    // A base from the future must not delay the next snapshot until the clock has reached it.
    let distance = now.since(base.time).max(base.time.since(now));
    distance >= keep.min(MAX_SNAPSHOT_AGE)
        || growth >= base.pages.saturating_mul(MAX_GROWTH).max(MIN_GROWTH_PAGES)
}
