//! The states that connections are reading, and the limit on the memory that these keep.

use std::sync::{Arc, Mutex, Weak};

use crate::host::Host;
use crate::state::{PAGE_BYTES, State};
use crate::sync::lock;

/// Replaced pages that one reader may keep in memory.
const MAX_KEPT_PAGES: usize = (128 << 20) / PAGE_BYTES;
/// Readers are checked each time so many pages were replaced.
const CHECK_INTERVAL_PAGES: usize = (8 << 20) / PAGE_BYTES;

/// What a connection may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads and writes, for as long as the present leadership lasts. A reader loses its state
    /// only if it keeps 128 MiB of replaced pages while the host lacks memory.
    ReadWrite,
    /// The consistency level `local`: reads on any node, whoever leads. A reader loses its state
    /// if it keeps 128 MiB of replaced pages.
    ReadOnly,
}

/// Holds the state of one connection, where it can be taken away while the connection is idle.
pub(crate) struct Reader {
    access: Access,
    state: Mutex<Option<State>>,
}

impl Reader {
    pub(crate) fn set(&self, state: Option<State>) {
        // The old state may be large, and is freed after the lock.
        let _old = std::mem::replace(&mut *lock(&self.state), state);
    }

    /// Returns `None` if the state has expired.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        lock(&self.state).as_ref().map(read)
    }

    fn expire_if_too_old(&self, committed: &State) {
        let mut state = lock(&self.state);
        let _expired = state.take_if(|state| state.replaced_in(committed).count() > MAX_KEPT_PAGES);
        drop(state);
    }
}

/// The readers of one database.
#[derive(Default)]
pub(crate) struct Readers(Mutex<List>);

#[derive(Default)]
struct List {
    readers: Vec<Weak<Reader>>,
    replaced_pages: usize,
}

impl Readers {
    pub(crate) fn add(&self, access: Access) -> Arc<Reader> {
        let reader = Arc::new(Reader {
            access,
            state: Mutex::new(None),
        });
        let readers = &mut lock(&self.0).readers;
        if readers.len() == readers.capacity() {
            readers.retain(|reader| reader.strong_count() > 0);
        }
        readers.push(Arc::downgrade(&reader));
        reader
    }

    /// Takes their states from all readers.
    pub(crate) fn expire(&self) {
        let readers = lock(&self.0).readers.clone();
        for reader in readers.iter().filter_map(Weak::upgrade) {
            reader.set(None);
        }
    }

    /// Call this when `committed` has replaced at most so many pages of the state before it.
    pub(crate) fn limit(&self, replaced_pages: usize, committed: &State, host: &dyn Host) {
        let mut list = lock(&self.0);
        list.replaced_pages += replaced_pages;
        if list.replaced_pages < CHECK_INTERVAL_PAGES {
            return;
        }
        list.replaced_pages = 0;
        let readers: Vec<_> = list.readers.iter().filter_map(Weak::upgrade).collect();
        drop(list);
        let lacks_memory = !host.may_grow();
        for reader in readers {
            if reader.access == Access::ReadOnly || lacks_memory {
                reader.expire_if_too_old(committed);
            }
        }
    }
}
