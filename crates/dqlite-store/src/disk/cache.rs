//! The checked blocks that stay in memory. PURE.
//!
//! The key is a block's content, so a slot that is used again needs no invalidation. The key also
//! chooses one of many small sets, each with its own lock and in the order of its last use.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::link::Link;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sync::lock;

const SET_BLOCKS: usize = 16;
/// The number of sets is fixed, so a cache grows by its sets. Larger ones would be slow to search.
const MAX_SET_BLOCKS: usize = 4 * SET_BLOCKS;

type Key = [u64; 2];

/// The blocks of one set, the most recently used one first.
type Set = Vec<(Key, Page)>;

pub(super) struct Cache {
    sets: Vec<Mutex<Set>>,
    set_blocks: AtomicUsize,
}

impl Cache {
    pub(super) fn new(bytes: u64) -> Self {
        let set_count = (bytes / (SET_BLOCKS * PAGE_BYTES) as u64).max(1);
        let sets = (0..set_count).map(|_| Mutex::default()).collect();
        Self {
            sets,
            set_blocks: SET_BLOCKS.into(),
        }
    }

    pub(super) fn resize(&self, bytes: u64) {
        let blocks = bytes / (self.sets.len() * PAGE_BYTES) as u64;
        let blocks = usize::try_from(blocks)
            .unwrap_or(usize::MAX)
            .clamp(1, MAX_SET_BLOCKS);
        self.set_blocks.store(blocks, Relaxed);

        for set in &self.sets {
            lock(set).truncate(blocks);
        }
    }

    /// Looks at a block under the lock of its set; `None` if the cache lacks the block.
    pub(super) fn with<T>(&self, link: &Link, read: impl FnOnce(&Page) -> T) -> Option<T> {
        let key = key(link);
        let mut set = lock(self.set(link));
        let index = set.iter().position(|(other, _)| *other == key)?;

        // The block becomes the most recently used one.
        set[..=index].rotate_right(1);
        let (_, bytes) = &set[0];
        Some(read(bytes))
    }

    /// A new block begins in the middle of the order, so a scan leaves the other half alone.
    pub(super) fn insert(&self, link: &Link, page: &Page, may_evict: bool) {
        let key = key(link);
        let mut set = lock(self.set(link));
        let set_blocks = self.set_blocks.load(Relaxed);
        if set.len() >= set_blocks && !may_evict {
            return;
        }
        // Two threads can miss the same block, and both read it.
        if set.iter().any(|(other, _)| *other == key) {
            return;
        }

        set.truncate(set_blocks - 1);
        let index = set.len().min(set_blocks / 2);
        set.insert(index, (key, Page::clone(page)));
    }

    /// Returns false if the cache was empty.
    pub(super) fn clear(&self) -> bool {
        let mut had_blocks = false;
        for set in &self.sets {
            let mut set = lock(set);
            had_blocks |= !set.is_empty();
            set.clear();
        }
        had_blocks
    }

    /// A multiplication chooses the set, because it costs less than a division.
    #[expect(clippy::cast_possible_truncation, reason = "below the length")]
    fn set(&self, link: &Link) -> &Mutex<Set> {
        let index = (u128::from(link.checksum) * self.sets.len() as u128) >> 64;
        &self.sets[index as usize]
    }
}

/// Two inner nodes can have the same hash and other slots, so the key includes the checksum.
///
/// The link to an anchor has only the lower half of the hash, so the checksum joins the upper one.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the two halves of the hash"
)]
const fn key(link: &Link) -> Key {
    [link.hash as u64, (link.hash >> 64) as u64 ^ link.checksum]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::link::{Block, TreePosition};
    use crate::page::pool::zero_page;

    /// The link through which a page reaches the lost inner node with this checksum.
    fn anchor(checksum: u64) -> Link {
        let node = Block {
            position: TreePosition::top(2),
            link: Link {
                slots: [1, 65],
                checksum,
                hash: 7,
            },
        };
        let page = Block {
            position: TreePosition::of_page(2),
            link: node.indirect_link(),
        };
        page.anchor().unwrap().link
    }

    #[test]
    fn cache_follows_a_new_size() {
        let cache = Cache::new(0);
        let held = || {
            (0..100)
                .filter(|it| cache.with(&anchor(*it), |_| ()).is_some())
                .count()
        };
        for blocks in [40, 4] {
            cache.resize((blocks * PAGE_BYTES) as u64);
            assert!(held() <= blocks);
            for checksum in 0..100 {
                cache.insert(&anchor(checksum), &zero_page(), true);
            }
            assert_eq!(held(), blocks);
        }
    }

    #[test]
    fn anchor_is_not_taken_for_another_one() {
        let cache = Cache::new(0);
        cache.insert(&anchor(1), &zero_page(), true);

        assert!(cache.with(&anchor(1), |_| ()).is_some());
        assert!(cache.with(&anchor(2), |_| ()).is_none());
    }
}
