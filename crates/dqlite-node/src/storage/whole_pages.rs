//! Turns the differences in the log of a directory back into whole pages.
//!
//! `dqlite convert` does this on the disk, so that upstream opens the directory. A leader does it
//! in memory, for a member that takes no differences.
//!
//! Both apply the log to a store of their own. A leader begins with its present states, and a
//! rewrite with the snapshot on the disk:
//!
//! ```text
//! before   snapshot │ differences, differences, …, differences │ differences
//! after                                     snapshot, and a copy │ whole pages
//!                                                  committed ◄──┴──► maybe not
//! ```
//!
//! A short log needs no new snapshot. Each entry keeps its index, its term and its effect, so the
//! other members notice nothing, and a crash in any step loses nothing.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use dqlite_log::snapshot::{self, Content, Description, FullSpeed};
use dqlite_log::{Directory, Entry, EntryKind, Loaded, is_lack_of_space};
use dqlite_raft::WholeEntries;
use dqlite_store::{PageFile, Snapshot, Store, expanded_bytes, in_database, summarize_entry};

use super::format_mark::{self, Mark};
use super::raft_log::{self, CACHE_BYTES};
use super::replay::{Replay, apply, new_store};

/// Returns true if any readable entry has differences, also one that a snapshot has.
pub(crate) fn has_differences<T>(loaded: &Loaded<T>) -> bool {
    loaded.entries().any(|entry| size_as_pages(entry).is_some())
}

/// Rewrites the log of a directory whose raft does not run, and removes the directory's mark.
///
/// A log whose differences expand to more than `max_expanded_bytes` is replaced by a snapshot.
pub(crate) fn rewrite_log(
    directory: &Arc<dyn Directory>,
    max_expanded_bytes: u64,
) -> io::Result<()> {
    let page_file = Arc::new(PageFile::new(Arc::clone(directory), CACHE_BYTES));
    let directory = &**directory;
    let rewrite = |max_expanded_bytes| {
        let replay = Replay::load(directory, &page_file)?;
        replay.rewrite(directory, max_expanded_bytes)
    };

    // The old page of an early entry may be lost, while a later entry has replaced that page or
    // dropped its database. A snapshot needs only the last content of each page.
    match rewrite(max_expanded_bytes) {
        Err(reason) if !is_lack_of_space(&reason) => rewrite(0)?,
        result => result?,
    }
    format_mark::clear(directory, Mark::Differences)
}

/// Returns those of these entries that have differences, with whole pages. `states` are those of
/// the running node after entry `applied`, so the node repairs an old page that is damaged.
///
/// The call changes no file. It can fail because the node removes one.
pub(crate) fn read_entries(
    directory: &Arc<dyn Directory>,
    states: &Snapshot,
    applied: u64,
    indexes: &RangeInclusive<u64>,
) -> io::Result<WholeEntries> {
    let loaded = raft_log::load(directory)?;
    if loaded.first_index() > applied + 1 || loaded.end().index < *indexes.end() {
        return Err(io::Error::other("the log on the disk lacks the entries"));
    }

    let store = new_store(Arc::new(PageFile::new(Arc::clone(directory), CACHE_BYTES)));
    store.restore(states);

    let mut found = WholeEntries::new();
    for (index, entry) in (loaded.first_index()..).zip(loaded.entries()) {
        if index <= applied || index > *indexes.end() {
            continue;
        }

        // After a restart, the whole log waits for its commit. The member has most of it.
        apply(&store, entry)?;
        if indexes.contains(&index)
            && let Some(data) = with_whole_pages(&store, entry)?
        {
            found.insert(index, Entry { data, ..*entry });
        }
    }
    Ok(found)
}

impl Replay {
    fn rewrite(&self, directory: &dyn Directory, max_expanded_bytes: u64) -> io::Result<()> {
        let loaded = &self.loaded;
        if let Some(damage) = loaded.damage.first() {
            return Err(io::Error::other(damage.to_string()));
        }

        // The repair comes first. An earlier attempt may have left `5-9` with differences beside
        // its successor `7-9`. This loader ignores `5-9`, but upstream's takes it for damage.
        loaded.repair(directory)?;
        if !has_differences(loaded) {
            return Ok(());
        }

        // The store moves to the last entry of the snapshot that the directory will have.
        let (base, time_ms) = match &loaded.snapshot {
            Some(snapshot) => (snapshot.name.last.index, snapshot.name.time_ms),
            None => (0, 0),
        };
        let after = || loaded.entries_after_snapshot();
        let last = choose_snapshot_index(after(), max_expanded_bytes).unwrap_or(base);
        for (_, entry) in after().take_while(|(index, _)| *index <= last) {
            apply(&self.store, entry)?;
        }
        if last > base {
            self.check_last_pages(last)?;
        }

        let (description, mut state) = (loaded.describe(last), self.store.snapshot());
        let mut write_snapshot =
            |time_ms| self.write_snapshot(directory, &description, &mut state, time_ms);
        if last > base {
            write_snapshot(time_ms + 1)?;
        }

        // The entries that the snapshot has stay for lagging members, unless they have differences.
        let mut covered = (loaded.first_index()..=last).zip(loaded.entries());
        let drops_covered = covered.any(|(_, entry)| size_as_pages(entry).is_some());
        let first_kept = if drops_covered {
            last + 1
        } else {
            loaded.first_index()
        };
        loaded.rewrite_from(directory, first_kept, |index, entry| {
            if index <= last {
                return Ok(None);
            }
            apply(&self.store, entry)?;
            with_whole_pages(&self.store, entry)
        })?;

        // Without its log, the older snapshot cannot replace a damaged newer one. A copy can.
        if drops_covered {
            snapshot::remove_old_files(directory, last, &FullSpeed)?;
            match write_snapshot(time_ms + 2) {
                Ok(()) => snapshot::remove_old_files(directory, last, &FullSpeed)?,
                Err(reason) => tracing::warn!("the last snapshot has no copy: {reason}"),
            }
        }
        Ok(())
    }

    /// Fails if a page is damaged at the end of the log. The store has the entries up to `last`.
    ///
    /// A snapshot would give such a page up for good. The log keeps its difference, for the day on
    /// which the old content is readable again or another member supplies the page.
    fn check_last_pages(&self, last: u64) -> io::Result<()> {
        let store = new_store(Arc::clone(&self.page_file));
        store.restore(&self.store.snapshot());
        for (index, entry) in self.loaded.entries_after_snapshot() {
            if index > last {
                apply(&store, entry)?;
            }
        }

        for (name, state) in store.snapshot().databases() {
            state
                .check_differences()
                .map_err(|it| in_database(name, &it))?;
        }
        Ok(())
    }

    fn write_snapshot(
        &self,
        directory: &dyn Directory,
        description: &Description,
        state: &mut Snapshot,
        time_ms: u64,
    ) -> io::Result<()> {
        let root;
        let content: &dyn Content = if self.store.page_file().is_used() {
            root = self.store.checkpoint(state, &FullSpeed)?;
            format_mark::set(directory, Mark::PageFile)?;
            &root
        } else {
            state
        };

        snapshot::write(directory, description, time_ms, |name| {
            snapshot::write_data(directory, name, content, true)
        })
    }
}

/// The data of the entry that was applied last, if that has differences.
fn with_whole_pages(store: &Store, entry: &Entry) -> io::Result<Option<Vec<u8>>> {
    if entry.kind != EntryKind::Command {
        return Ok(None);
    }
    let whole = store.with_whole_pages(&entry.data)?;
    whole.map(|entry| entry.to_bytes()).transpose()
}

/// The entry up to which a new snapshot should replace these entries; `None` if none should.
///
/// A snapshot may have only committed entries, and the disk does not record which those are. But a
/// database has one entry on its way at a time, and a new leader first commits all that it has. So
/// each entry proves that the previous one of its database is committed.
fn choose_snapshot_index<'a>(
    entries: impl Iterator<Item = (u64, &'a Entry)>,
    max_expanded_bytes: u64,
) -> Option<u64> {
    let (mut committed, mut expanded) = (None, 0);
    let mut unproven = BTreeMap::new();

    for (index, entry) in entries.filter(|(_, entry)| entry.kind == EntryKind::Command) {
        let Some(summary) = summarize_entry(&entry.data) else {
            continue;
        };
        committed = committed.max(unproven.remove(&summary.database));

        // An entry with whole pages may come from upstream, of whose leaders less is known.
        if let Some(bytes) = size_as_pages(entry) {
            unproven.insert(summary.database, index);
            expanded += bytes;
        }
    }
    committed.filter(|_| expanded > max_expanded_bytes)
}

/// `None` for an entry without differences.
fn size_as_pages(entry: &Entry) -> Option<u64> {
    match entry.kind {
        EntryKind::Command => expanded_bytes(&entry.data),
        EntryKind::Barrier | EntryKind::Members => None,
    }
}
