//! The states of the store as one of raft's snapshots.

use std::any::Any;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

use dqlite_log::Directory;
use dqlite_log::snapshot::Pace;
use dqlite_raft::{Content, Snapshot};
use dqlite_store::{BlockRequest, Store};
use parking_lot::Mutex;

use super::store_host::StoreHost;
use crate::storage::format_mark::{self, Mark};

pub(super) struct StoreSnapshot {
    /// A checkpoint replaces the snapshot by an equal one that holds no pages in memory.
    pub(super) snapshot: Mutex<Arc<dqlite_store::Snapshot>>,
    /// Held while the pages are stored. A second caller would store them again.
    pub(super) storing: Mutex<()>,
    pub(super) size: u64,
    pub(super) data_bytes: u64,
    pub(super) store: Arc<Store>,
    pub(super) host: Arc<StoreHost>,
    pub(super) directory: Arc<dyn Directory>,
}

impl StoreSnapshot {
    fn of(snapshot: &dyn Snapshot) -> &Self {
        let snapshot: &dyn Any = snapshot;
        snapshot.downcast_ref().expect("the machine made it")
    }

    fn store_with(
        &self,
        store: impl FnOnce(&Store, &mut dqlite_store::Snapshot) -> io::Result<Vec<u8>>,
    ) -> io::Result<(Arc<dqlite_store::Snapshot>, Vec<u8>)> {
        let _storing = self.storing.lock();
        let mut snapshot = Arc::unwrap_or_clone(self.get());
        let root = store(&self.store, &mut snapshot)?;

        let stored = Arc::new(snapshot);
        let _unstored = std::mem::replace(&mut *self.snapshot.lock(), Arc::clone(&stored));
        Ok((stored, root))
    }

    fn get(&self) -> Arc<dqlite_store::Snapshot> {
        Arc::clone(&self.snapshot.lock())
    }
}

impl Content for StoreSnapshot {
    fn size(&self) -> u64 {
        self.size
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.get().write_to(output)
    }
}

impl Snapshot for StoreSnapshot {
    fn is_paged(&self) -> bool {
        // A fetched snapshot has taken its space in the page file already.
        self.store.is_paged(self.data_bytes) || self.snapshot.lock().has_stored_pages()
    }

    fn unstored_bytes(&self) -> u64 {
        self.get().unstored_bytes()
    }

    fn checkpoint(&self, pace: &dyn Pace) -> io::Result<Option<Vec<u8>>> {
        if !self.is_paged() {
            return Ok(None);
        }
        let (_, root) = self.store_with(|store, states| store.checkpoint(states, pace))?;
        if format_mark::set(&*self.directory, Mark::PageFile)? {
            tracing::info!(
                "the data is now in the page file (format 2); upstream opens this directory \
                 only after `dqlite convert`"
            );
        }
        Ok(Some(root))
    }

    fn is_damaged(&self) -> bool {
        self.snapshot.lock().has_lost_first_page()
    }

    fn lost_parts(&self) -> BTreeSet<Vec<u8>> {
        self.get().with_lost_blocks()
    }

    fn store(&self, write: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let space = &self.host.space;
        space.store_snapshot(&self.store, self.data_bytes, write)
    }

    fn install(&self) {
        self.store.restore(&self.get());
        self.host.space.record_snapshot(self.data_bytes);
    }
}

/// The states of a snapshot that raft offers to a member.
pub(super) fn offered_states(offer: &dyn Snapshot) -> Arc<dqlite_store::Snapshot> {
    StoreSnapshot::of(offer).get()
}

/// Stores a snapshot that raft offers to a member, so that it has hashes. Returns it with its root.
pub(crate) fn store_offer(
    offer: &dyn Snapshot,
    ask_peers: impl FnMut(BlockRequest) -> Vec<Vec<u8>>,
) -> io::Result<(Arc<dqlite_store::Snapshot>, Vec<u8>)> {
    let offer = StoreSnapshot::of(offer);

    // The member that has just returned may be the only one with a page that is damaged here.
    let states = offer.get();
    states.repair_differences(ask_peers);
    offer.host.damage.check_offer(&states)?;
    drop(states);

    // The majority may need this member. Then no entry commits before the member has the snapshot,
    // and so no checkpoint of this node frees any space. The next checkpoint needs no room for
    // these pages.
    let store = || offer.store_with(Store::store_pages);
    offer.host.space.store_with_reserve(&offer.store, store)
}
