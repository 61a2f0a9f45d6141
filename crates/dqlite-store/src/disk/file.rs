//! Opens the page file, and owns what its readers, writers and sweeps share.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use dqlite_log::names::{PAGES, SnapshotName};
use dqlite_log::{Directory, File};

use super::blocks::{Blocks, check_access, offset};
use super::cache::Cache;
use super::link::{Block, Link, TreePosition, page_hash};
use super::root::{Root, RootEntry};
use super::space::{Slots, Space};
use super::tree::Tree;
use crate::invariant::invariant;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sync::lock;

/// The file `pages` of a data directory. It is created by the first checkpoint that needs it.
pub struct PageFile {
    pub(super) directory: Arc<dyn Directory>,
    /// Locked while the cache is made or resized.
    cache_bytes: Mutex<u64>,
    /// Set when the file is first opened.
    blocks: OnceLock<Arc<Blocks>>,
    /// See [`Self::is_used`].
    is_used: AtomicBool,
    /// Held from the first slot that a writer takes until the writer's trees exist. So a sweep,
    /// which begins under this lock, never sees a new slot without its tree.
    output: Mutex<Option<Output>>,
    /// Each tree in memory, for sweeps. Locked after `output`.
    pub(super) trees: Mutex<Vec<Weak<Tree>>>,
    /// The lock lets one sweep run at a time, and is taken before `output`.
    pub(super) swept: Mutex<Swept>,
    /// The slots that may be written before the next sweep is due.
    pub(super) sweep_budget: AtomicU32,
    /// Copies of the numbers in [`Space`], for threads that must not wait for a writer.
    pub(super) slots: AtomicU32,
    reusable_slots: AtomicU32,
    /// The slots that the running writer has written so far.
    pub(super) written_slots: AtomicU32,
    /// The repairs that wait for `output`, or hold it.
    repairs: AtomicU32,
    /// The number of probes so far.
    pub(super) probes: AtomicU32,
}

/// What the last sweep has found.
#[derive(Default)]
pub(super) struct Swept {
    pub(super) snapshots: BTreeSet<SnapshotName>,
    pub(super) unreadable: BTreeSet<UnreadableNode>,
    /// The slots that may lie below one of those.
    pub(super) suspects: Slots,
    /// The content of [`PageFile::FAILED_SLOTS`]; `None` until that file is read.
    pub(super) saved_slots: Option<Vec<u8>>,
}

/// An inner node that a sweep could not read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnreadableNode {
    pub(super) slots: [u32; 2],
    pub(super) position: TreePosition,
    /// The number of pages below it.
    pub(super) pages: u64,
}

/// The writing side of the page file.
pub(super) struct Output {
    pub(super) file: Box<dyn File>,
    pub(super) space: Space,
}

impl UnreadableNode {
    /// Returns true if a block in this position can lie below the node.
    pub(super) fn may_have(&self, position: TreePosition) -> bool {
        let end = u64::from(self.position.first_page()) + self.pages;
        self.position.covers(position) && u64::from(position.first_page()) < end
    }
}

impl Output {
    /// Punches holes. Returns the runs that have become holes, and those that have not.
    pub(super) fn punch(&self, runs: &[Range<u32>]) -> [Vec<Range<u32>>; 2] {
        // After one refusal, the file system would refuse the other runs, too.
        let punch = |run: &&Range<u32>| {
            let bytes = offset(run.start)..offset(run.end);
            self.file.punch_hole(bytes).is_ok()
        };
        let (holes, refused) = runs.split_at(runs.iter().take_while(punch).count());
        [holes.to_vec(), refused.to_vec()]
    }

    /// Records the results of [`Self::punch`], and cuts the free slots off the end of the file.
    pub(super) fn add_holes(
        &mut self,
        holes: &[Range<u32>],
        refused: &[Range<u32>],
    ) -> io::Result<()> {
        let has_shrunk = self.space.add_holes(holes, refused);
        let end_bytes = offset(self.space.end());
        if has_shrunk && end_bytes < self.file.size()? {
            self.file.truncate(end_bytes)?;
        }
        Ok(())
    }
}

impl PageFile {
    /// Touches no file yet. The cache takes its memory as blocks are read or written.
    pub fn new(directory: Arc<dyn Directory>, cache_bytes: u64) -> Self {
        Self {
            directory,
            cache_bytes: Mutex::new(cache_bytes),
            blocks: OnceLock::new(),
            is_used: AtomicBool::new(false),
            output: Mutex::default(),
            trees: Mutex::default(),
            swept: Mutex::default(),
            sweep_budget: AtomicU32::new(0),
            slots: AtomicU32::new(0),
            reusable_slots: AtomicU32::new(0),
            written_slots: AtomicU32::new(0),
            repairs: AtomicU32::new(0),
            probes: AtomicU32::new(0),
        }
    }

    /// Returns true once committed states depend on the file. A failed attempt to move the data
    /// here does not count, so the next snapshot can have format 1 again.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Returns true once the file exists, and this process has opened it.
    pub fn is_open(&self) -> bool {
        self.blocks.get().is_some()
    }

    /// Returns true if the file exists. An earlier process may have left it without a root.
    pub(crate) fn has_leftover(&self) -> io::Result<bool> {
        Ok(self.directory.list()?.contains(PAGES))
    }

    /// The free space within the file, which a checkpoint uses before it takes more.
    pub fn reusable_bytes(&self) -> u64 {
        offset(self.reusable_slots.load(Ordering::Relaxed))
    }

    /// The space that the running or the next checkpoint need not take from the file system: the
    /// free slots before it began, or all that it has written already.
    pub fn provided_bytes(&self) -> u64 {
        let written = offset(self.written_slots.load(Ordering::Relaxed));
        written.max(self.reusable_bytes())
    }

    /// Changes the size of the cache. Once in use, it grows to four times its first size at most.
    pub fn resize_cache(&self, bytes: u64) {
        let mut cache_bytes = lock(&self.cache_bytes);
        *cache_bytes = bytes;
        if let Some(blocks) = self.blocks.get() {
            blocks.cache.resize(bytes);
        }
    }

    /// Frees the memory of the cache. Returns false if the cache was empty.
    pub fn clear_cache(&self) -> bool {
        self.blocks.get().is_some_and(|it| it.cache.clear())
    }

    /// The trees of a root of this directory. Call this before the first sweep or write.
    pub(crate) fn load(&self, root: &Root) -> io::Result<Vec<Arc<Tree>>> {
        let blocks = self.open()?;
        self.mark_used();

        // If the file was cut, the root still has links to slots past its end. A writer that
        // appended there would put new blocks into slots that a tree reaches.
        self.slots.fetch_max(root.slots, Ordering::Relaxed);

        let mut trees = Vec::with_capacity(root.databases.len());
        for database in &root.databases {
            trees.push(self.add_tree(blocks, database.top, database.page_count));
        }
        Ok(trees)
    }

    /// The root that names these trees. The caller gives them in the order of their names.
    pub(crate) fn root<'a>(&self, trees: impl Iterator<Item = (&'a [u8], &'a Tree)>) -> Root {
        let slots = self.slots.load(Ordering::Relaxed);

        let mut databases = Vec::new();
        for (name, tree) in trees {
            databases.push(RootEntry {
                name: name.to_owned(),
                page_count: tree.page_count(),
                top: tree.top().link,
            });
        }

        // `Root::read` refuses another order, so the node could not start from this root.
        let is_sorted = databases.is_sorted_by(|one, next| one.name < next.name);
        invariant(is_sorted, "the names in a root are in order");
        Root { slots, databases }
    }

    /// The blocks that had a damaged copy since the last call.
    pub(crate) fn take_damaged(&self) -> BTreeSet<Block> {
        match self.blocks.get() {
            Some(blocks) => lock(&blocks.damaged).take(),
            None => BTreeSet::new(),
        }
    }

    /// Call this after a round of repairs. Returns true if there was more damage than the page file
    /// remembers. Only a check of all pages finds the rest again.
    pub fn make_room_for_damage(&self) -> bool {
        let blocks = self.blocks.get();
        blocks.is_some_and(|blocks| lock(&blocks.damaged).make_room())
    }

    /// Lets the next [`Self::take_damaged`] return this block.
    pub(crate) fn note_damage(&self, block: &Block) {
        if let Some(blocks) = self.blocks.get() {
            blocks.note_damage(block);
        }
    }

    /// Reads each copy of a block, from the cache of the system and from the disk. Either can be
    /// the wrong one. Returns an intact copy, and an error. An error of the system comes first.
    pub(crate) fn examine(&self, block: &Block) -> (Option<Page>, Option<io::Error>) {
        let Some(blocks) = self.blocks.get() else {
            return (None, None);
        };
        if !block.link.has_slots() {
            return (None, blocks.read(block).err());
        }

        let (mut intact, mut error) = (None, None);
        for slot in block.link.slots() {
            for file in [&blocks.file, &blocks.uncached] {
                match blocks.read_copy(&**file, block, slot) {
                    Ok(copy) => intact = Some(copy),
                    Err(reason) if error.is_none() || reason.kind() != ErrorKind::InvalidData => {
                        error = Some(reason);
                    }
                    Err(_) => {}
                }
            }
        }
        (intact, error)
    }

    /// Writes all copies of a block again. The caller holds a tree that has the block. Otherwise a
    /// sweep could free the slots, and this call would overwrite the block of a later checkpoint.
    pub(crate) fn rewrite(&self, block: &Block, bytes: &[u8; PAGE_BYTES]) -> io::Result<()> {
        debug_assert!(
            block.position.checksum(bytes) == block.link.checksum
                || page_hash(bytes) == block.link.hash,
            "a repair restores the same content"
        );

        self.repairs.fetch_add(1, Ordering::Relaxed);
        let rewritten = self.with_output(|output, blocks| {
            for slot in block.link.slots() {
                output.file.write_at(bytes, offset(slot))?;
            }
            output.file.sync()?;

            // Only a synced repair ends the damage.
            lock(&blocks.damaged).remove(block);
            Ok(())
        });
        self.repairs.fetch_sub(1, Ordering::Relaxed);
        rewritten
    }

    /// Returns true if a repair waits for the running writer, or will soon.
    pub fn awaits_repair(&self) -> bool {
        let has_damage = |blocks: &Arc<Blocks>| !lock(&blocks.damaged).is_empty();
        self.repairs.load(Ordering::Relaxed) > 0 || self.blocks.get().is_some_and(has_damage)
    }

    /// Puts a block that has no slots into the cache, where readers find it for a while.
    pub(crate) fn cache(&self, block: &Block, bytes: &Page) {
        if let Some(blocks) = self.blocks.get() {
            blocks.cache.insert(&block.link, bytes, true);
        }
    }

    /// Creates a tree that sweeps know of. No tree is created in any other way.
    pub(super) fn add_tree(&self, blocks: &Arc<Blocks>, top: Link, page_count: u32) -> Arc<Tree> {
        let tree = Arc::new(Tree::new(Arc::clone(blocks), top, page_count));

        let mut trees = lock(&self.trees);
        // Dropped trees leave the list only when it would grow, so that most calls walk no list.
        if trees.len() == trees.capacity() {
            trees.retain(|tree| tree.strong_count() > 0);
        }
        trees.push(Arc::downgrade(&tree));
        tree
    }

    pub(super) fn blocks(&self) -> Option<&Arc<Blocks>> {
        self.blocks.get()
    }

    /// Runs `work` as the only writer. Linux reports a failed write to one sync only, so two
    /// writers could each miss the other's failure.
    pub(super) fn with_output<T>(
        &self,
        work: impl FnOnce(&mut Output, &Arc<Blocks>) -> io::Result<T>,
    ) -> io::Result<T> {
        check_access();

        let mut output = lock(&self.output);
        let output = match &mut *output {
            Some(output) => output,
            none => none.insert(self.open_output()?),
        };
        // The output comes first, because it creates the file.
        let blocks = self.open()?;

        let result = work(output, blocks);

        // Work that has failed may have taken slots, too.
        let space = &output.space;
        self.slots.store(space.end(), Ordering::Relaxed);
        let slots_with_space = output.file.used_bytes().unwrap_or(0) / PAGE_BYTES as u64;
        let reusable = space.reusable_slots(u32::try_from(slots_with_space).unwrap_or(u32::MAX));
        self.reusable_slots.store(reusable, Ordering::Relaxed);
        self.written_slots.store(0, Ordering::Relaxed);
        result
    }

    fn open(&self) -> io::Result<&Arc<Blocks>> {
        if let Some(blocks) = self.blocks.get() {
            return Ok(blocks);
        }

        let cache_bytes = lock(&self.cache_bytes);

        // Nothing is known of the free slots yet, so the file counts as having garbage.
        let blocks = Blocks {
            file: self.directory.open(PAGES)?,
            uncached: self.directory.open_uncached(PAGES)?,
            cache: Cache::new(*cache_bytes),
            damaged: Mutex::default(),
            failed_slots: Mutex::default(),
            has_garbage: true.into(),
        };
        Ok(self.blocks.get_or_init(|| Arc::new(blocks)))
    }

    fn open_output(&self) -> io::Result<Output> {
        // A file that was in use and has vanished is an error. An empty one would hide the loss.
        let file = match self.directory.edit(PAGES) {
            Err(reason) if reason.kind() == ErrorKind::NotFound && !self.is_open() => {
                self.directory.create(PAGES)?;
                self.directory.edit(PAGES)?
            }
            opened => opened?,
        };

        // A process that was killed may have created the file without making its name durable.
        self.directory.sync()?;

        // All slots count as allocated until a sweep has found the free ones.
        let slots_in_file = file.size()?.div_ceil(PAGE_BYTES as u64);
        let slots_in_file = u32::try_from(slots_in_file).or(Err(ErrorKind::FileTooLarge))?;
        let slots_in_roots = self.slots.load(Ordering::Relaxed);
        let space = Space::new(slots_in_file.max(slots_in_roots));
        Ok(Output { file, space })
    }
}

impl fmt::Debug for PageFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("PageFile")
            .field(&self.directory)
            .finish()
    }
}
