//! Reads and checks the blocks of the page file, and remembers the damaged ones.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use dqlite_log::File;
use dqlite_log::names::PAGES;

use super::cache::Cache;
use super::link::Block;
use crate::invariant::invariant;
use crate::page::pool::{PAGE_BYTES, Page, PageBuffer};
use crate::sync::lock;

/// More damaged blocks are noted when these are repaired.
const MAX_DAMAGED_BLOCKS: usize = 4096;
/// A run of pages may skip a few, because the pages of tables and indexes alternate.
const RUN_GAP_PAGES: u32 = 4;
const RUN_PAGES_PER_EVICTION: u32 = 16;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
    /// The last page that this thread has read from the file, and the length of its run.
    static RUN: Cell<(u32, u32)> = const { Cell::new((0, 0)) };
}

/// The reading side of the page file.
pub(super) struct Blocks {
    pub(super) file: Box<dyn File>,
    pub(super) cache: Cache,
    pub(super) damaged: Mutex<BTreeSet<Block>>,
    /// True if a tree was dropped, or a write has failed, since the last sweep began.
    pub(super) has_garbage: AtomicBool,
}

/// Runs work of raft's thread. The process ends if the work touches the page file.
pub(crate) fn forbid_access<T>(work: impl FnOnce() -> T) -> T {
    IS_FORBIDDEN.set(true);
    let result = work();
    IS_FORBIDDEN.set(false);
    result
}

/// Invariant 5. If raft's thread waited for a slow disk, it would send no heartbeat meanwhile, and
/// the node would lose its leadership.
pub(super) fn check_access() {
    invariant(!IS_FORBIDDEN.get(), "raft's thread never waits for a page");
}

/// Returns true for most pages of a scan or a copy. They replace no cached page, so they leave the
/// cache to the other queries. The few that do bring a table that is scanned often into the cache.
fn is_part_of_scan(index: u32) -> bool {
    let (last_index, run_length) = RUN.get();
    let step = index.wrapping_sub(last_index);

    let continues_run = (1..=RUN_GAP_PAGES).contains(&step);
    let run_length = if continues_run {
        run_length.wrapping_add(1)
    } else {
        0
    };
    RUN.set((index, run_length));

    // The first page of a run has the length 0, so a single read always enters the cache.
    !run_length.is_multiple_of(RUN_PAGES_PER_EVICTION)
}

pub(super) fn offset(slot: u32) -> u64 {
    u64::from(slot) * PAGE_BYTES as u64
}

impl Blocks {
    /// Looks at a block in the cache, which gets the block if necessary.
    pub(super) fn with<T>(&self, block: &Block, read: impl Fn(&Page) -> T) -> io::Result<T> {
        // This precedes the cache, so that a wrong caller is also found while the cache is warm.
        check_access();

        if let Some(result) = self.cache.with(&block.link, &read) {
            return Ok(result);
        }

        let bytes = self.read(block)?;
        let is_scanned = block.position.level == 0 && is_part_of_scan(block.position.index);
        self.cache.insert(&block.link, &bytes, !is_scanned);
        Ok(read(&bytes))
    }

    /// Reads the first intact copy of a block from the file.
    pub(super) fn read(&self, block: &Block) -> io::Result<Page> {
        let [first_slot, second_slot] = block.link.slots;
        match self.read_copy(block, first_slot) {
            Err(_) if second_slot != 0 => self.read_copy(block, second_slot),
            result => result,
        }
    }

    /// Reads one copy of a block. No other function reads the file, so this one keeps invariant 4.
    pub(super) fn read_copy(&self, block: &Block, slot: u32) -> io::Result<Page> {
        check_access();

        let mut bytes = PageBuffer::unfilled();
        let offset = offset(slot);
        let reason = match self.file.read_at(&mut *bytes, offset) {
            Ok(()) if block.position.checksum(&bytes) == block.link.checksum => {
                return Ok(Page::new(bytes));
            }
            Ok(()) => format!("wrong checksum in {PAGES} at byte {offset}"),
            Err(reason) => reason.to_string(),
        };

        // The block is noted even if its other copy is intact, so that a repair comes before the
        // second copy is lost, too.
        let mut damaged = lock(&self.damaged);
        if damaged.len() < MAX_DAMAGED_BLOCKS {
            damaged.insert(*block);
        }

        let position = block.position;
        Err(io::Error::other(format!("{position} is damaged: {reason}")))
    }
}
