//! What the fuzz targets of dqlite-store do with their bytes.
//!
//! Each function takes any bytes and panics only if a promise of the store is broken. The crate's
//! own tests use the same functions.

use std::sync::Arc;

use dqlite_store::{Host, Settings, Snapshot, Store, check_entry};

struct Follower;

impl Host for Follower {
    fn entry_ready(&self) {
        panic!("a follower proposes nothing");
    }

    fn may_grow(&self) -> bool {
        true
    }

    fn has_room(&self, _bytes: u64, _grows: bool) -> bool {
        true
    }
}

/// An entry is applied entirely or not at all, only if it passes the check, and twice like once.
pub(crate) fn entry(data: &[u8]) {
    let store = new_store();
    if store.apply(data).is_err() {
        assert!(store.sizes().is_empty());
        return;
    }
    check_entry(data).expect("an entry that was applied");
    let once = store.snapshot();
    store.apply(data).expect("an entry that was applied");
    assert!(once.parts().eq(store.snapshot().parts()));
}

/// What is read and restored must be written and read to the same again.
pub(crate) fn snapshot(mut data: &[u8]) {
    let Ok(read) = Snapshot::read(&mut data) else {
        return;
    };
    assert!(data.is_empty());
    let store = new_store();
    store.restore(&read);
    let bytes = store.snapshot().parts().collect::<Vec<_>>().concat();
    assert_eq!(bytes.len() as u64, read.size());
    let again = Snapshot::read(&mut bytes.as_slice()).expect("our own bytes");
    assert!(read.parts().eq(again.parts()));
}

fn new_store() -> Store {
    Store::new(Settings { group_commit: true }, Arc::new(Follower))
}
