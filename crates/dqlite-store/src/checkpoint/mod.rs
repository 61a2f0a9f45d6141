//! Decides the form of a checkpoint, and reads and writes both forms.
//!
//! While the data is small, a checkpoint is a snapshot of format 1, and all pages stay in memory.
//! Once the data has exceeded the threshold, the pages go to the page file, and the snapshot is a
//! root. A store crosses the threshold once.

pub(crate) mod catch_up;
pub(crate) mod repair;

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

use dqlite_log::snapshot::disk_failure;

use crate::disk::{PageFile, Root, RootEntry};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::pool::PAGE_BYTES;
use crate::state::State;
use crate::store::Store;
use crate::sync::lock;

/// Pages that arrive in bulk go to the page file in steps of this size.
pub(crate) const STEP_BYTES: u64 = 16 << 20;

impl Store {
    /// The page file, which may be unused.
    pub fn page_file(&self) -> &PageFile {
        &self.page_file
    }

    /// Returns true if the checkpoint of so much data goes to the page file.
    pub fn is_paged(&self, bytes: u64) -> bool {
        self.page_file.is_used() || bytes > self.shared.settings.page_file_threshold_bytes
    }

    /// Returns true while a snapshot file is no root yet, or keeps much data that was deleted.
    pub fn wants_checkpoint(&self) -> bool {
        let bytes = self.bytes();
        let is_outdated = |root: &Option<u64>| root.is_none_or(|old| old > bytes + STEP_BYTES);
        self.is_paged(bytes) && lock(&self.root_bytes).iter().any(is_outdated)
    }

    /// Stores the changed pages of a snapshot, and releases their memory. Returns the root.
    pub fn store_pages(&self, snapshot: &mut Snapshot) -> io::Result<Vec<u8>> {
        self.write_pages(snapshot)?;
        for (name, stored) in snapshot.databases() {
            self.rebase(name, stored);
        }
        let trees = snapshot
            .databases()
            .filter_map(|(name, it)| Some((name, &**it.base()?)));
        Ok(self.page_file.root(trees).encode())
    }

    /// Stores a snapshot whose root becomes the next snapshot file.
    pub fn checkpoint(&self, snapshot: &mut Snapshot) -> io::Result<Vec<u8>> {
        let root = self.store_pages(snapshot)?;
        // A node that applies entries again no longer catches up.
        lock(&self.partial_copy).take();
        let mut root_bytes = lock(&self.root_bytes);
        *root_bytes = [root_bytes[1], Some(snapshot.bytes())];
        Ok(root)
    }

    /// Frees the slots that no state and no root reaches. Returns the size of the pages that stay,
    /// which includes deleted data that a reader or an older root still needs.
    pub fn sweep(&self) -> io::Result<u64> {
        let kept = self.page_file.sweep()?;

        let bytes = |root: Root| root.databases.iter().map(entry_bytes).sum::<u64>();
        let roots = kept.roots.into_iter().rev();
        let mut sizes = roots.map(|root| root.map(bytes));
        let newest = sizes.next().flatten();
        // A third root exists until a checkpoint has removed it, and also keeps deleted data.
        let older = sizes.reduce(|one, other| Some(one?.max(other?)));
        *lock(&self.root_bytes) = [older.unwrap_or(newest), newest];
        Ok(kept.pages * PAGE_BYTES as u64)
    }

    /// Reads a snapshot of format 1. Large data goes to the page file as it arrives.
    pub fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Snapshot> {
        let mut spill = |snapshot: &mut Snapshot| {
            if !self.is_paged(snapshot.bytes()) {
                return Ok(());
            }
            // An earlier attempt may have left as much garbage as there is data.
            let swept = if self.page_file.is_used() {
                Ok(())
            } else {
                self.sweep().map(drop)
            };
            match swept.and_then(|()| self.write_pages(snapshot)) {
                // A node whose disk has no room for the migration starts if its memory has.
                Err(_) if self.shared.host.has_room(STEP_BYTES, true) => Ok(()),
                written => written,
            }
        };
        let mut snapshot = Snapshot::read_in_steps(input, STEP_BYTES, &mut spill)?;
        spill(&mut snapshot).map_err(disk_failure)?;
        Ok(snapshot)
    }

    /// Reads a snapshot file of the store's own directory, in either format.
    pub fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Snapshot> {
        let (is_root, mut input) = peek_format(input)?;
        if !is_root {
            return self.read_snapshot(&mut input);
        }
        let snapshot = load_root(&self.page_file, &mut input)?;
        *lock(&self.root_bytes) = [Some(snapshot.bytes()); 2];
        Ok(snapshot)
    }

    pub(crate) fn write_pages(&self, snapshot: &mut Snapshot) -> io::Result<()> {
        let updates: Vec<_> = snapshot
            .databases()
            .filter_map(|it| it.1.update())
            .collect();
        if updates.is_empty() && self.page_file.is_used() {
            return Ok(());
        }
        let trees = self.page_file.write(&updates)?;
        let changed = snapshot.states_mut().filter(|state| state.is_changed());
        for (state, tree) in changed.zip(trees) {
            *state = state.stored_as(Some(tree));
        }
        Ok(())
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
    Snapshot::read_in_steps(&mut input, STEP_BYTES, &mut |snapshot| {
        snapshot
            .states_mut()
            .for_each(|state| *state = state.stored_as(None));
        Ok(())
    })?;
    Ok(None)
}

/// Returns true for a root, and the whole input.
fn peek_format(input: &mut dyn Read) -> io::Result<(bool, impl Read)> {
    let mut format = Vec::new();
    input
        .take(Root::FORMAT.len() as u64)
        .read_to_end(&mut format)?;
    Ok((format == Root::FORMAT, io::Cursor::new(format).chain(input)))
}

fn load_root(page_file: &PageFile, input: &mut dyn Read) -> io::Result<Snapshot> {
    let root = Root::read(input)?;
    let trees = page_file
        .load(&root)
        .map_err(|reason| match reason.kind() {
            ErrorKind::NotFound => reason,
            _ => disk_failure(reason),
        })?;
    let load = |(RootEntry { name, .. }, tree): (_, Arc<_>)| match State::load(tree) {
        Ok(state) => Ok((name, state)),
        Err(reason) => Err(in_database(&name, &reason)),
    };
    let states = root.databases.into_iter().zip(trees).map(load);
    Ok(Snapshot::new(states.collect::<io::Result<Vec<_>>>()?))
}

fn entry_bytes(database: &RootEntry) -> u64 {
    u64::from(database.page_count) * PAGE_BYTES as u64
}
