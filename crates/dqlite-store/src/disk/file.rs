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
use super::link::{Block, Link};
use super::root::{Root, RootEntry};
use super::space::Space;
use super::tree::Tree;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sync::lock;

/// The file `pages` of a data directory. It is created by the first checkpoint that needs it.
pub struct PageFile {
    pub(super) directory: Arc<dyn Directory>,
    cache_bytes: u64,
    blocks: OnceLock<Arc<Blocks>>,
    /// Held from the first slot that a writer takes until the writer's trees exist.
    output: Mutex<Option<Output>>,
    pub(super) trees: Mutex<Vec<Weak<Tree>>>,
    /// The snapshots that the last sweep has found. The lock lets one sweep run at a time.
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
        self.slots.fetch_max(root.slots, Ordering::Relaxed);
        let tree = |it: &RootEntry| self.add_tree(blocks, it.top, it.page_count);
        Ok(root.databases.iter().map(tree).collect())
    }

    pub(crate) fn root<'a>(&self, trees: impl Iterator<Item = (&'a [u8], &'a Tree)>) -> Root {
        let entry = |(name, tree): (&[u8], &Tree)| RootEntry {
            name: name.to_owned(),
            page_count: tree.page_count(),
            top: tree.top().link,
        };
        Root {
            slots: self.slots.load(Ordering::Relaxed),
            databases: trees.map(entry).collect(),
        }
    }

    /// The blocks that had a damaged copy since the last call.
    pub(crate) fn take_damaged(&self) -> BTreeSet<Block> {
        let taken = self
            .blocks
            .get()
            .map(|it| mem::take(&mut *lock(&it.damaged)));
        taken.unwrap_or_default()
    }

    /// Reads a block past the cache, and else from the cache, which may still have a lost block.
    pub(crate) fn intact_copy(&self, block: &Block) -> Option<Page> {
        let blocks = self.blocks.get()?;
        let cached = || blocks.cache.with(&block.link, Page::clone);
        blocks.read(block).ok().or_else(cached)
    }

    /// Writes all copies of a block again. The caller holds a tree that has the block.
    pub(crate) fn rewrite(&self, block: &Block, bytes: &[u8; PAGE_BYTES]) -> io::Result<()> {
        self.with_output(|output, blocks| {
            for slot in block.link.slots() {
                output.file.write_at(bytes, offset(slot))?;
            }
            output.file.sync()?;
            lock(&blocks.damaged).remove(block);
            Ok(())
        })
    }

    pub(super) fn add_tree(&self, blocks: &Arc<Blocks>, top: Link, page_count: u32) -> Arc<Tree> {
        let tree = Arc::new(Tree::new(Arc::clone(blocks), top, page_count));
        let mut trees = lock(&self.trees);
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
        let result = work(output, self.open()?);
        self.slots.store(output.space.end(), Ordering::Relaxed);
        self.reusable_slots
            .store(output.space.reusable_slots(), Ordering::Relaxed);
        result
    }

    fn open(&self) -> io::Result<&Arc<Blocks>> {
        if let Some(blocks) = self.blocks.get() {
            return Ok(blocks);
        }
        let blocks = Blocks {
            file: self.directory.open(PAGES)?,
            cache: Cache::new(self.cache_bytes),
            damaged: Mutex::default(),
            has_garbage: true.into(),
        };
        Ok(self.blocks.get_or_init(|| Arc::new(blocks)))
    }

    fn open_output(&self) -> io::Result<Output> {
        let file = match self.directory.edit(PAGES) {
            Err(reason) if reason.kind() == ErrorKind::NotFound && !self.is_used() => {
                self.directory.create(PAGES)?;
                self.directory.edit(PAGES)?
            }
            opened => opened?,
        };
        // A process that was killed may have created the file without making its name durable.
        self.directory.sync()?;
        let slots = u32::try_from(file.size()?.div_ceil(PAGE_BYTES as u64));
        let slots = slots.or(Err(ErrorKind::FileTooLarge))?;
        let space = Space::new(slots.max(self.slots.load(Ordering::Relaxed)));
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
