//! Reads and checks the blocks of the page file, and remembers the damaged ones.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use dqlite_log::File;
use dqlite_log::names::PAGES;

use super::cache::Cache;
use super::damage_list::DamageList;
use super::link::Block;
use super::space::Slots;
use crate::invariant::invariant;
use crate::page::pool::{PAGE_BYTES, Page, PageBuffer};
use crate::sync::lock;

/// A run of pages may skip a few, because the pages of tables and indexes alternate.
const RUN_GAP_PAGES: u32 = 4;
/// The maximum number of adjacent slots that a check reads with one call.
const MAX_CHECKED_SLOTS: usize = 256;
const RUN_PAGES_PER_EVICTION: u32 = 16;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
    /// The last page that this thread has read from the file, and the length of its run.
    static RUN: Cell<(u32, u32)> = const { Cell::new((0, 0)) };
}

/// The reading side of the page file.
pub(super) struct Blocks {
    pub(super) file: Box<dyn File>,
    /// The same file, without the cache of the system.
    pub(super) uncached: Box<dyn File>,
    pub(super) cache: Cache,
    pub(super) damaged: Mutex<DamageList>,
    /// The slots whose read has failed, or has given wrong bytes.
    pub(super) failed_slots: Mutex<Slots>,
    /// True if a tree was dropped since the last sweep began, or if that sweep was incomplete.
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

    /// Follows an indirect link to the real one. Returns any other block as it is.
    pub(super) fn resolve(&self, block: Block) -> io::Result<Block> {
        let Some(mut found) = block.anchor() else {
            return Ok(block);
        };
        self.note_damage(&block);

        // The anchor can have indirect links itself, to an older one.
        while found.position.level > block.position.level {
            let below = block.position.ancestor(found.position.level - 1);
            found = self.resolve(self.with(&found, |node| below.find_in(node))?)?;
        }
        Ok(found)
    }

    /// Reads the first intact copy of a block from the file.
    pub(super) fn read(&self, block: &Block) -> io::Result<Page> {
        let [first_slot, second_slot] = block.link.slots;
        match self.read_copy(&*self.file, block, first_slot) {
            Err(_) if second_slot != 0 => self.read_copy(&*self.file, block, second_slot),
            result => result,
        }
    }

    /// Reads one copy of a block.
    pub(super) fn read_copy(&self, file: &dyn File, block: &Block, slot: u32) -> io::Result<Page> {
        check_access();

        let mut bytes = PageBuffer::unfilled();
        let read = if slot == 0 {
            let reason = "no member could supply it";
            Err(io::Error::new(ErrorKind::InvalidData, reason))
        } else {
            file.read_at(&mut *bytes, offset(slot))
        };

        self.verify(block, slot, read.map(|()| &*bytes))?;
        Ok(Page::new(bytes))
    }

    /// Reads all copies of these blocks from the disk itself. Returns the damage.
    pub(super) fn check(&self, blocks: &[Block]) -> Vec<io::Error> {
        check_access();

        // A link without slots is checked once, as slot 0.
        let mut copies = Vec::new();
        for block in blocks {
            let [first_slot, second_slot] = block.link.slots;
            copies.push((first_slot, block));
            copies.extend((second_slot != 0).then_some((second_slot, block)));
        }
        copies.sort_unstable_by_key(|(slot, _)| *slot);

        // The system reads nothing ahead here, so adjacent slots share a call.
        let runs = copies.chunk_by(|one, next| one.0 > 0 && one.0.checked_add(1) == Some(next.0));
        let mut damage = Vec::new();
        let mut bytes = Vec::new();
        for run in runs.flat_map(|run| run.chunks(MAX_CHECKED_SLOTS)) {
            let (first_slot, _) = run[0];
            bytes.resize(run.len() * PAGE_BYTES, 0);
            let is_read = first_slot > 0
                && self
                    .uncached
                    .read_at(&mut bytes, offset(first_slot))
                    .is_ok();

            // After an error, single reads tell which slots have it.
            for (&(slot, block), copy) in run.iter().zip(bytes.as_chunks().0) {
                let checked = if is_read {
                    self.verify(block, slot, Ok(copy))
                } else {
                    self.read_copy(&*self.uncached, block, slot).map(drop)
                };
                damage.extend(checked.err());
            }
        }
        damage
    }

    /// Asks for a repair of this block.
    pub(super) fn note_damage(&self, block: &Block) {
        lock(&self.damaged).insert(*block);
    }

    /// Takes the slots out of `garbage` that still cannot be read. A bad sector would lose the
    /// next block too, which may belong to an intact database.
    pub(super) fn keep_bad_sectors(&self, garbage: &mut Slots) {
        let suspects = lock(&self.failed_slots).clone();

        for slot in suspects.iter() {
            if !garbage.contains(slot) {
                continue;
            }

            match self.uncached.read_at(&mut [0; PAGE_BYTES], offset(slot)) {
                Err(reason) if reason.kind() != ErrorKind::UnexpectedEof => garbage.remove(slot),
                _ => lock(&self.failed_slots).remove(slot),
            };
        }
    }

    /// Judges the result of a read. Each read of a block comes here, so this keeps invariant 4.
    ///
    /// The error has the kind `InvalidData` if the bytes are wrong or missing. Any other error is
    /// one of the system, and may pass.
    fn verify(
        &self,
        block: &Block,
        slot: u32,
        read: io::Result<&[u8; PAGE_BYTES]>,
    ) -> io::Result<()> {
        let position = block.position;
        let (kind, text) = match read {
            Ok(bytes) if position.checksum(bytes) == block.link.checksum => return Ok(()),
            Ok(_) => {
                lock(&self.failed_slots).insert(slot);
                let place = format!("{PAGES} at byte {}", offset(slot));
                let text = format!("{position} is damaged: wrong checksum in {place}");
                (ErrorKind::InvalidData, text)
            }
            Err(reason) => match reason.kind() {
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                    let text = format!("{position} is damaged: {reason}");
                    (ErrorKind::InvalidData, text)
                }
                kind => {
                    lock(&self.failed_slots).insert(slot);
                    (kind, format!("{position} cannot be read: {reason}"))
                }
            },
        };

        // The block is noted even if its other copy is intact, so that a repair comes before the
        // second copy is lost, too.
        self.note_damage(block);
        Err(io::Error::new(kind, text))
    }
}
