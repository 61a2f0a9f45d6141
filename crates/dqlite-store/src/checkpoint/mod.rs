//! Checkpoints: how the committed states reach the disk, and come back from it.
//!
//! While the data is small, a checkpoint is a snapshot of format 1, and all pages stay in memory.
//! Once the data has exceeded the threshold, the pages go to the [page file](crate::disk), and the
//! snapshot is a root. A store crosses the threshold once, and only when the disk has room.
//!
//! This file decides the form, and reads and writes both forms. [`catch_up`] builds the checkpoint
//! of another member from the pages that differ. [`repair`] finds and replaces damaged blocks. The
//! other member answers both through [`block_requests`]. A [`builder`] makes the first checkpoint
//! of a restored node.
//!
//! # Why a crash loses nothing
//!
//! Each commit is durable in raft's log before any checkpoint has it. A start loads the newest
//! snapshot file, and applies the entries after it. So a checkpoint only has to keep this true:
//! the newest snapshot file has intact blocks, and the log has all entries after it.
//!
//! Let root A have the entries up to 100, while a checkpoint writes root B with those up to 200.
//!
//! | step | a start after a crash in this step |
//! | --- | --- |
//! | 1. [`Store::snapshot`] takes the committed states. | A, and the log from 101 |
//! | 2. [`Store::checkpoint`] writes the changed blocks, and syncs. | the same |
//! | 3. The states in memory move to the new trees. | the same |
//! | 4. The node writes B as a snapshot file. | A until B has its name, and then B |
//! | 5. The node removes old entries, and the root before A. | B, and the log from 201 |
//! | 6. [`Store::sweep`] frees the slots that no tree reaches. | the same |
//!
//! The `SnapshotJob` of `dqlite-raft` calls step 2 and does steps 4 and 5, on a thread of its
//! own. The snapshot holds the new trees from step 2 until B has its name. Step 6 runs on another
//! thread, also in the middle of the other steps. Step 2 rests as often as its [`Pace`] allows.
//!
//! * Step 2 writes only free slots, so even a torn write harms no block of A. No root names the new
//!   blocks yet, and no free list is stored, so the first sweep after a start simply frees them.
//! * After step 3, memory may have no tree of A any more. A sweep still keeps the blocks of A,
//!   because it also reads the roots in the directory.
//! * Step 4 follows the sync of step 2. In the other order, B could survive a power failure without
//!   its blocks. A snapshot file gets its name only when it is complete and synced.
//! * Step 5 follows step 4. In the other order, nothing would have the entries from 101 to 200.
//! * Step 6 syncs the directory before it frees a slot, so a removed root cannot come back.
//!
//! An error in a step leaves the same on disk as a crash, and the next checkpoint begins again.

pub(crate) mod block_requests;
pub(crate) mod builder;
pub(crate) mod catch_up;
mod closest;
mod last_copy;
pub(crate) mod repair;

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::Ordering;

use dqlite_log::snapshot::{FullSpeed, Pace, Progress, disk_failure};

use crate::disk::{PageFile, Purpose, Root, RootEntry, Update};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::invariant::invariant;
use crate::page::pool::PAGE_BYTES;
use crate::state::State;
use crate::store::Store;
use crate::sync::lock;

/// Pages that arrive in bulk go to the page file in steps of this size.
pub(crate) const STEP_BYTES: u64 = 16 << 20;
/// The space that roots may keep although the data no longer needs it, plus a part of the data.
/// That exceeds what an ordinary checkpoint replaces.
const MAX_OUTDATED_BYTES: u64 = 64 << 20;
const OUTDATED_PARTS: u64 = 8;

impl Store {
    /// The page file, which may be unused.
    pub fn page_file(&self) -> &PageFile {
        &self.page_file
    }

    /// Returns true if the checkpoint of this much data goes to the page file.
    pub fn is_paged(&self, bytes: u64) -> bool {
        self.shared.is_paged(bytes)
    }

    /// Returns true while a snapshot file is no root yet, keeps much data that was deleted or
    /// replaced, or has damage that the committed states no longer have.
    pub fn wants_checkpoint(&self) -> bool {
        let bytes = self.bytes();
        if !self.is_paged(bytes) {
            return false;
        }

        if self.has_outdated_root.load(Ordering::Relaxed) {
            return true;
        }

        // Both snapshot files keep their blocks. So deleted data is freed only after two
        // checkpoints, which an idle node would never make.
        let is_outdated = |root_bytes: &Option<u64>| match *root_bytes {
            Some(root_bytes) => root_bytes > bytes + STEP_BYTES,
            None => true,
        };
        lock(&self.root_bytes).iter().any(is_outdated)
    }

    /// Stores the changed pages of a snapshot, and releases their memory. Returns the root.
    ///
    /// No sweep frees the blocks of the root while the caller keeps `snapshot`.
    pub fn store_pages(&self, snapshot: &mut Snapshot) -> io::Result<Vec<u8>> {
        self.store_pages_at(snapshot, &FullSpeed)
    }

    fn store_pages_at(&self, snapshot: &mut Snapshot, pace: &dyn Pace) -> io::Result<Vec<u8>> {
        snapshot.complete_first_pages()?;
        self.write_pages(snapshot, Purpose::Checkpoint, pace)?;
        self.page_file.mark_used();

        // Memory gives up a page only now that the page is synced.
        for (name, stored) in snapshot.databases() {
            invariant(!stored.is_changed(), "a root has each page of its states");
            self.rebase(name, stored);
        }

        let trees = snapshot.databases().filter_map(|(name, state)| {
            let tree = state.base()?;
            Some((name, &**tree))
        });
        Ok(self.page_file.root(trees).encode())
    }

    /// Stores a snapshot whose root becomes the next snapshot file.
    pub fn checkpoint(&self, snapshot: &mut Snapshot, pace: &dyn Pace) -> io::Result<Vec<u8>> {
        let root = self.store_pages_at(snapshot, pace)?;

        // The next sweep finds out whether the other root needs a checkpoint, too.
        self.has_outdated_root.store(false, Ordering::Relaxed);

        let mut root_bytes = lock(&self.root_bytes);
        let [_, former_newest] = *root_bytes;
        *root_bytes = [former_newest, Some(snapshot.bytes())];
        Ok(root)
    }

    /// Frees what a failed attempt to catch up has kept for the next one.
    pub fn forget_partial_copy(&self) {
        lock(&self.partial_copy).take();
    }

    /// Frees the slots that no state and no root reaches. Returns the size of the data, plus that
    /// of the deleted data that a checkpoint, a reader or an older root still keeps.
    ///
    /// An unreadable inner node is an error, but only after all else is freed.
    pub fn sweep(&self) -> io::Result<u64> {
        if !self.page_file.is_open() && !self.page_file.has_leftover()? {
            return Ok(0);
        }

        // Copies of a database share their slots, but each counts in full, as in `Self::bytes`.
        let mut current_trees = Vec::new();
        let mut current_pages = 0;
        for (_, state) in self.snapshot().databases() {
            // A database that has shrunk keeps its whole base until the next checkpoint.
            let base_pages = state.base().map_or(0, |base| base.page_count());
            current_pages += u64::from(base_pages.max(state.page_count()));
            current_trees.extend(state.base().cloned());
        }

        let keeps_reserve = self.page_file.is_used() && !self.shared.host.lacks_disk_space();
        let kept = self.page_file.sweep(&current_trees, keeps_reserve)?;

        // After an UPDATE of all rows, the older root keeps a second copy of the data.
        let max_outdated_pages =
            MAX_OUTDATED_BYTES / PAGE_BYTES as u64 + current_pages / OUTDATED_PARTS;
        if kept.has_damaged_root || kept.pages_of_roots > max_outdated_pages {
            self.has_outdated_root.store(true, Ordering::Relaxed);
        }

        // The sweep has read the roots, so it corrects what `checkpoint` has only expected.
        let mut newest_first = kept
            .roots
            .iter()
            .rev()
            .map(|root| root.as_ref().map(data_bytes));
        let newest = newest_first.next().flatten();

        // A third root exists until a checkpoint has removed it, and also keeps deleted data. So
        // the largest of the older roots counts, or `None` if one of those files is no root.
        let older = newest_first.reduce(|one, other| Some(one?.max(other?)));
        *lock(&self.root_bytes) = [older.unwrap_or(newest), newest];

        match kept.damage {
            Some(reason) => Err(reason),
            None => Ok((current_pages + kept.outdated_pages) * PAGE_BYTES as u64),
        }
    }

    /// Reads a snapshot of format 1. Large data goes to the page file as it arrives.
    pub fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Snapshot> {
        let mut spill = |snapshot: &mut Snapshot| self.spill(snapshot);
        let mut snapshot = Snapshot::read_in_steps(input, STEP_BYTES, &mut spill)?;

        // These are the pages after the last full step.
        self.spill(&mut snapshot).map_err(disk_failure)?;
        Ok(snapshot)
    }

    /// Moves the pages of a snapshot that is being read to the page file, if the data is large.
    fn spill(&self, snapshot: &mut Snapshot) -> io::Result<()> {
        let (host, is_migration) = (&self.shared.host, !self.page_file.is_used());
        if is_migration && !self.shared.exceeds_threshold(snapshot.bytes()) {
            return Ok(());
        }

        // An earlier attempt may have left as much garbage as there is data. If the sweep fails,
        // the garbage only counts against the room.
        if is_migration && !snapshot.has_stored_pages() {
            let _ = self.sweep();
        }

        host.measure_page_file_room();
        let stays_in_memory = is_migration
            && !host.may_begin_page_file(snapshot.unstored_bytes())
            && host.has_room(STEP_BYTES, true);
        if !stays_in_memory {
            // A node whose disk has no room starts if its memory has.
            match self.write_pages(snapshot, Purpose::Checkpoint, &FullSpeed) {
                Err(_) if host.has_room(STEP_BYTES, true) => {}
                written => return written,
            }
        }

        // Half a migration would fill the disk, and no snapshot of either format would fit. So the
        // pages of the earlier steps return to memory.
        if is_migration && snapshot.has_stored_pages() && host.has_room(snapshot.bytes(), true) {
            for state in snapshot.states_mut() {
                *state = state.read_into_memory()?;
            }
            let _ = self.sweep();
        }
        Ok(())
    }

    /// Reads a snapshot file of the store's own directory, in either format.
    pub fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Snapshot> {
        let (is_root, mut input) = peek_format(input)?;
        if !is_root {
            return self.read_snapshot(&mut input);
        }

        let snapshot = load_root(&self.page_file, &mut input)?;
        // The size of the older root is unknown until the first sweep.
        *lock(&self.root_bytes) = [Some(snapshot.bytes()); 2];
        Ok(snapshot)
    }

    /// Gives each changed state of a snapshot a synced tree. After an error, no state has changed.
    pub(crate) fn write_pages(
        &self,
        snapshot: &mut Snapshot,
        purpose: Purpose,
        pace: &dyn Pace,
    ) -> io::Result<()> {
        // Even a root without databases needs the file, so the first checkpoint always creates it.
        let has_changes = snapshot.databases().any(|(_, state)| state.is_changed());
        if !has_changes && self.page_file.is_open() {
            return Ok(());
        }
        self.check_page_file_room(snapshot.unstored_bytes())?;

        let work = snapshot.databases().map(|(_, it)| it.checkpoint_work());
        let mut progress = Progress::new(pace, work.sum());

        let (mut resolved_states, mut lost_pages) = (Vec::new(), Vec::new());
        for (name, state) in snapshot.databases().filter(|(_, it)| it.is_changed()) {
            let (resolved, lost) = state
                .resolved(&mut progress)
                .map_err(|it| in_database(name, &it))?;
            resolved_states.push(resolved);
            lost_pages.push(lost);
        }
        let mut updates = Vec::new();
        for (state, lost) in resolved_states.iter().zip(&lost_pages) {
            let update = state.update().expect("the state has changed");
            updates.push(Update { lost, ..update });
        }
        let mut trees = self
            .page_file
            .write(&updates, purpose, progress)?
            .into_iter();

        // The trees have the order of the updates, which is that of the changed states.
        let changed_states = snapshot.states_mut().filter(|state| state.is_changed());
        for (state, lost) in changed_states.zip(lost_pages) {
            let tree = trees.next().expect("each changed state had an update");
            invariant(
                tree.page_count() == state.page_count(),
                "a state gets the tree of its own pages",
            );
            *state = state.stored_as(Some(tree));

            // The read fails, and so asks for a repair.
            for block in lost {
                let _ = state.page(block.position.first_page());
            }
        }
        Ok(())
    }

    /// Refuses pages that cannot fit. An attempt would take the last space from the log.
    fn check_page_file_room(&self, bytes: u64) -> io::Result<()> {
        let room = self.shared.host.measure_page_file_room();
        if bytes <= room {
            return Ok(());
        }

        let text = format!(
            "the page file needs {} KiB more, and the disk has room for {} KiB; free some space, \
             or drop a database",
            bytes >> 10,
            room >> 10
        );
        Err(io::Error::new(ErrorKind::StorageFull, text))
    }
}

/// Checks a snapshot file of a stopped node as a start does, in bounded memory, and changes no
/// file. Returns the databases of a root, whose pages are not checked yet.
pub fn inspect_snapshot(
    page_file: &PageFile,
    input: &mut dyn Read,
) -> io::Result<Option<Snapshot>> {
    let (is_root, mut input) = peek_format(input)?;
    if is_root {
        return load_root(page_file, &mut input).map(Some);
    }

    // Only the form is checked, so each step throws its pages away.
    let mut discard = |snapshot: &mut Snapshot| {
        for state in snapshot.states_mut() {
            *state = state.stored_as(None);
        }
        Ok(())
    };
    Snapshot::read_in_steps(&mut input, STEP_BYTES, &mut discard)?;
    Ok(None)
}

/// Returns true for a root, and the whole input.
fn peek_format(input: &mut dyn Read) -> io::Result<(bool, impl Read)> {
    let mut format = Vec::new();
    input
        .take(Root::FORMAT.len() as u64)
        .read_to_end(&mut format)?;

    let is_root = format == Root::FORMAT;
    let whole_input = io::Cursor::new(format).chain(input);
    Ok((is_root, whole_input))
}

/// Reads a root, and the first page of each of its databases.
fn load_root(page_file: &PageFile, input: &mut dyn Read) -> io::Result<Snapshot> {
    let root = Root::read(input)?;

    let trees = match page_file.load(&root) {
        Ok(trees) => trees,
        // A root without its page file counts as damaged. Other errors are those of the disk.
        Err(reason) if reason.kind() == ErrorKind::NotFound => return Err(reason),
        Err(reason) => return Err(disk_failure(reason)),
    };

    let mut states = Vec::new();
    for (database, tree) in root.databases.into_iter().zip(trees) {
        states.push((database.name, State::load(tree)));
    }
    Ok(Snapshot::new(states))
}

/// The size of the databases that a root names.
fn data_bytes(root: &Root) -> u64 {
    let bytes = |database: &RootEntry| u64::from(database.page_count) * PAGE_BYTES as u64;
    root.databases.iter().map(bytes).sum()
}
