//! Applies the log of a directory to a store of its own, which no reader sees.

use std::io::{self, Read};
use std::sync::Arc;

use dqlite_log::{Directory, Entry, EntryKind, Loaded};
use dqlite_store::{Host, PageFile, Settings, Snapshot, Store};

/// A store with the snapshot of a directory, and the log after it.
pub(super) struct Replay {
    pub(super) store: Store,
    pub(super) page_file: Arc<PageFile>,
    pub(super) loaded: Loaded<Snapshot>,
}

/// The store of a replay proposes nothing, and has no limits of its own.
struct Bystander;

impl Replay {
    pub(super) fn load(directory: &dyn Directory, page_file: &Arc<PageFile>) -> io::Result<Self> {
        let store = new_store(Arc::clone(page_file));
        let mut loaded = dqlite_log::load_best(
            directory,
            &|input: &mut dyn Read, _| store.load_snapshot(input),
            Snapshot::has_lost_first_page,
            Snapshot::with_lost_blocks,
        )?;

        // The store takes the pages, so that each change frees the page that it replaces.
        if let Some(snapshot) = &mut loaded.snapshot {
            store.restore(&std::mem::take(&mut snapshot.state));
        }
        Ok(Self {
            store,
            page_file: Arc::clone(page_file),
            loaded,
        })
    }
}

impl Host for Bystander {
    fn entry_ready(&self) {}

    fn may_grow(&self) -> bool {
        true
    }

    fn has_room(&self, _bytes: u64, _grows: bool) -> bool {
        true
    }
}

/// An empty store that leaves the data in the format that it has.
pub(crate) fn new_store(page_file: Arc<PageFile>) -> Store {
    let settings = Settings {
        group_commit: false,
        page_file_threshold_bytes: u64::MAX,
        spill_bytes: u64::MAX,
        draft_window_bytes: 0,
        pragmas: crate::pragmas::kind,
    };
    Store::new(settings, Arc::new(Bystander), page_file)
}

pub(super) fn apply(store: &Store, entry: &Entry) -> io::Result<()> {
    if entry.kind == EntryKind::Command {
        store.apply(&entry.data)?;
    }
    Ok(())
}
