//! Opens the page file, and owns what its readers, writers and sweeps share.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::{fmt, mem};

use dqlite_log::names::{PAGES, SnapshotName};
use dqlite_log::{Directory, File};

use super::blocks::{Blocks, check_access, offset};
use super::cache::Cache;
use super::link::{Block, Link, page_hash};
use super::root::{Root, RootEntry};
use super::space::Space;
use super::tree::Tree;
use crate::invariant::invariant;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sync::lock;

/// The file `pages` of a data directory. It is created by the first checkpoint that needs it.
pub struct PageFile {
    pub(super) directory: Arc<dyn Directory>,
    cache_bytes: u64,
    /// Set when the file is first opened.
    blocks: OnceLock<Arc<Blocks>>,
    /// Held from the first slot that a writer takes until the writer's trees exist. So a sweep,
    /// which begins under this lock, never sees a new slot without its tree.
    output: Mutex<Option<Output>>,
    /// Each tree in memory, for sweeps. Locked after `output`.
    pub(super) trees: Mutex<Vec<Weak<Tree>>>,
    /// The snapshots that the last sweep has found. The lock lets one sweep run at a time, and is
    /// taken before `output`.
    pub(super) swept: Mutex<BTreeSet<SnapshotName>>,
    /// The slots that may be written before the next sweep is due.
    pub(super) sweep_budget: AtomicU32,
    /// Copies of the numbers in [`Space`], for threads that must not wait for a writer.
    slots: AtomicU32,
    reusable_slots: AtomicU32,
}

/// The writing side of the page file.
pub(super) struct Output {
    pub(super) file: Box<dyn File>,
    pub(super) space: Space,
}

impl PageFile {
    /// Touches no file yet. The cache takes its memory as blocks are read or written.
    pub fn new(directory: Arc<dyn Directory>, cache_bytes: u64) -> Self {
        Self {
            directory,
            cache_bytes,
            blocks: OnceLock::new(),
            output: Mutex::default(),
            trees: Mutex::default(),
            swept: Mutex::default(),
            sweep_budget: AtomicU32::new(0),
            slots: AtomicU32::new(0),
            reusable_slots: AtomicU32::new(0),
        }
    }

    /// Returns true once a root was loaded, or a checkpoint has begun.
    pub fn is_used(&self) -> bool {
        self.blocks.get().is_some()
    }

    /// The free space within the file, which a checkpoint uses before it takes more.
    pub fn reusable_bytes(&self) -> u64 {
        offset(self.reusable_slots.load(Ordering::Relaxed))
    }

    /// Frees the memory of the cache. Returns false if the cache was empty.
    pub fn clear_cache(&self) -> bool {
        self.blocks.get().is_some_and(|it| it.cache.clear())
    }

    /// The trees of a root of this directory. Call this before the first sweep or write.
    pub(crate) fn load(&self, root: &Root) -> io::Result<Vec<Arc<Tree>>> {
        let blocks = self.open()?;

        // If the file was cut, the root still has links to slots behind its end. A writer that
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
            Some(blocks) => mem::take(&mut *lock(&blocks.damaged)),
            None => BTreeSet::new(),
        }
    }

    /// Reads a block past the cache, and else from the cache, which may still have a lost block.
    pub(crate) fn intact_copy(&self, block: &Block) -> Option<Page> {
        let blocks = self.blocks.get()?;
        match blocks.read(block) {
            Ok(bytes) => Some(bytes),
            Err(_) => blocks.cache.with(&block.link, Page::clone),
        }
    }

    /// Writes all copies of a block again. The caller holds a tree that has the block. Otherwise a
    /// sweep could free the slots, and this call would overwrite the block of a later checkpoint.
    pub(crate) fn rewrite(&self, block: &Block, bytes: &[u8; PAGE_BYTES]) -> io::Result<()> {
        debug_assert!(
            block.position.checksum(bytes) == block.link.checksum
                || page_hash(bytes) == block.link.hash,
            "a repair restores the same content"
        );

        self.with_output(|output, blocks| {
            for slot in block.link.slots() {
                output.file.write_at(bytes, offset(slot))?;
            }
            output.file.sync()?;

            // Only a synced repair ends the damage.
            lock(&blocks.damaged).remove(block);
            Ok(())
        })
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
        self.reusable_slots
            .store(space.reusable_slots(), Ordering::Relaxed);
        result
    }

    fn open(&self) -> io::Result<&Arc<Blocks>> {
        if let Some(blocks) = self.blocks.get() {
            return Ok(blocks);
        }

        // Nothing is known of the free slots yet, so the file counts as having garbage.
        let blocks = Blocks {
            file: self.directory.open(PAGES)?,
            cache: Cache::new(self.cache_bytes),
            damaged: Mutex::default(),
            has_garbage: true.into(),
        };
        Ok(self.blocks.get_or_init(|| Arc::new(blocks)))
    }

    fn open_output(&self) -> io::Result<Output> {
        // A file that was in use and has vanished is an error. An empty one would hide the loss.
        let file = match self.directory.edit(PAGES) {
            Err(reason) if reason.kind() == ErrorKind::NotFound && !self.is_used() => {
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
