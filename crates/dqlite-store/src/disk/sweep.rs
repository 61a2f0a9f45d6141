//! Frees the slots that no tree reaches.
//!
//! Checkpoints go on during a sweep. A new tree has only blocks of the trees that existed when the
//! sweep began, and slots that were free then. The sweep frees none of those.

use std::collections::{BTreeSet, HashSet};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::{io, thread};

use dqlite_log::names::{self, SnapshotName};
use dqlite_log::snapshot;

use super::blocks::{Blocks, offset};
use super::file::PageFile;
use super::link::{Block, TreePosition};
use super::root::Root;
use super::space::{self, Slots};
use crate::sync::lock;

/// Checkpoints get a turn after so many holes.
const HOLES_PER_TURN: usize = 64;

type Snapshots = BTreeSet<SnapshotName>;

/// What a sweep has kept.
pub(crate) struct Kept {
    /// The root of each snapshot in the directory; `None` for a snapshot of format 1.
    pub(crate) roots: Vec<Option<Root>>,
    /// The slots with pages of databases.
    pub(crate) pages: u64,
}

struct Marker<'a> {
    blocks: &'a Blocks,
    garbage: Slots,
    kept_pages: u64,
    /// Trees share most inner nodes, and each inner node is read once.
    seen: HashSet<Block>,
}

impl PageFile {
    /// Returns true if a sweep could free slots.
    pub fn has_garbage(&self) -> io::Result<bool> {
        let Some(blocks) = self.blocks() else {
            return Ok(false);
        };
        Ok(blocks.has_garbage.load(Ordering::Relaxed)
            || names::snapshots(&self.directory.list()?) != *lock(&self.swept))
    }

    /// Returns true after a start, and when much was written since the last sweep.
    pub fn is_sweep_due(&self) -> bool {
        self.sweep_budget.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn sweep(&self) -> io::Result<Kept> {
        let mut swept = lock(&self.swept);
        let (blocks, garbage, trees) = self.with_output(|output, blocks| {
            blocks.has_garbage.store(false, Ordering::Relaxed);
            let trees: Vec<_> = lock(&self.trees).iter().filter_map(Weak::upgrade).collect();
            Ok((blocks.clone(), output.space.allocated(), trees))
        })?;
        let allocated = garbage.count();
        let mut marker = Marker {
            blocks: &blocks,
            garbage,
            kept_pages: 0,
            seen: HashSet::new(),
        };
        // The trees come first. A root that is being written has its trees in memory.
        let marked = (trees.iter()).try_for_each(|it| marker.mark(it.top(), it.page_count()));
        let marked = marked.and_then(|()| self.mark_roots(&mut marker));
        let roots;
        (*swept, roots) =
            marked.inspect_err(|_| blocks.has_garbage.store(true, Ordering::Relaxed))?;
        let budget = space::sweep_budget(allocated - marker.garbage.count());
        self.sweep_budget.store(budget, Ordering::Relaxed);
        self.release(&marker.garbage, budget)?;
        Ok(Kept {
            roots,
            pages: marker.kept_pages,
        })
    }

    fn mark_roots(&self, marker: &mut Marker<'_>) -> io::Result<(Snapshots, Vec<Option<Root>>)> {
        let (snapshots, mut roots) = (names::snapshots(&self.directory.list()?), Vec::new());
        for name in &snapshots {
            let read = match snapshot::read(&*self.directory, *name, &|it, _| Root::read(it)) {
                Ok(read) => read,
                // A checkpoint has removed this root since the listing, so nothing needs its tree.
                Err(_) if !names::snapshots(&self.directory.list()?).contains(name) => continue,
                Err(reason) => return Err(reason),
            };
            let root = read.ok().map(|(_, root)| root);
            for database in root.iter().flat_map(|root| &root.databases) {
                let (position, link) = (TreePosition::top(database.page_count), database.top);
                marker.mark(Block { position, link }, database.page_count)?;
            }
            roots.push(root);
        }
        // A crash must not bring back a root that the list lacks.
        self.directory.sync()?;
        Ok((snapshots, roots))
    }

    fn release(&self, garbage: &Slots, budget: u32) -> io::Result<()> {
        let holes = self.with_output(|output, _| Ok(output.space.release(garbage, budget)))?;
        for turn in holes.chunks(HOLES_PER_TURN) {
            // A file system without holes keeps the space, and the slots are still used again.
            let _ = self.with_output(|output, _| {
                let mut runs = turn.iter().map(|run| offset(run.start)..offset(run.end));
                runs.try_for_each(|bytes| output.file.punch_hole(bytes))
            });
            // The lock is not fair.
            thread::yield_now();
        }
        self.with_output(|output, _| {
            let has_shrunk = output.space.add_holes(holes);
            if has_shrunk && offset(output.space.end()) < output.file.size()? {
                output.file.truncate(offset(output.space.end()))?;
            }
            Ok(())
        })
    }
}

impl Marker<'_> {
    /// Reads no page, and adds nothing to the cache.
    fn mark(&mut self, block: Block, page_count: u32) -> io::Result<()> {
        for slot in block.link.slots() {
            let is_first_visit = self.garbage.remove(slot);
            if is_first_visit && block.position.level == 0 {
                self.kept_pages += 1;
            }
        }
        if block.position.level > 0 && self.seen.insert(block) {
            let cached = self.blocks.cache.with(&block.link, Clone::clone);
            let node = cached.map_or_else(|| self.blocks.read(&block), Ok)?;
            for child in block.position.parse_inner_node(&node, page_count) {
                self.mark(child, page_count)?;
            }
        }
        Ok(())
    }
}
