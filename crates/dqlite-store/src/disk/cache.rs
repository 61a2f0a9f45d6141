//! The checked blocks that stay in memory. PURE.
//!
//! The key is a block's content, so a slot that is used again needs no invalidation. The key also
//! chooses one of many small sets, each with its own lock and in the order of its last use.

use std::sync::Mutex;

use super::link::Link;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sync::lock;

const SET_BLOCKS: usize = 16;

type Key = [u64; 2];

pub(super) struct Cache(Vec<Mutex<Vec<(Key, Page)>>>);

impl Cache {
    pub(super) fn new(bytes: u64) -> Self {
        let sets = bytes / (SET_BLOCKS * PAGE_BYTES) as u64;
        Self((0..sets.max(1)).map(|_| Mutex::default()).collect())
    }

    pub(super) fn with<T>(&self, link: &Link, read: impl FnOnce(&Page) -> T) -> Option<T> {
        let (key, mut set) = (key(link), lock(self.set(link)));
        let index = set.iter().position(|(other, _)| *other == key)?;
        set[..=index].rotate_right(1);
        Some(read(&set[0].1))
    }

    /// A new block begins in the middle of the order, so a scan leaves the other half alone.
    pub(super) fn insert(&self, link: &Link, page: &Page, may_evict: bool) {
        let (key, mut set) = (key(link), lock(self.set(link)));
        let has_room = may_evict || set.len() < SET_BLOCKS;
        if has_room && set.iter().all(|(other, _)| *other != key) {
            set.truncate(SET_BLOCKS - 1);
            let index = set.len().min(SET_BLOCKS / 2);
            set.insert(index, (key, Page::clone(page)));
        }
    }

    /// Returns false if the cache was empty.
    pub(super) fn clear(&self) -> bool {
        let blocks = self.0.iter().map(|set| lock(set).drain(..).count());
        blocks.sum::<usize>() > 0
    }

    /// A multiplication chooses the set, because it costs less than a division.
    #[expect(clippy::cast_possible_truncation, reason = "below the length")]
    fn set(&self, link: &Link) -> &Mutex<Vec<(Key, Page)>> {
        &self.0[((u128::from(link.checksum) * self.0.len() as u128) >> 64) as usize]
    }
}

/// Two inner nodes can have the same hash and other slots, so the key includes the checksum.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the two halves of the hash"
)]
const fn key(link: &Link) -> Key {
    [link.hash as u64 ^ link.checksum, (link.hash >> 64) as u64]
}
