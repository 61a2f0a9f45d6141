//! Frees the slots that no tree reaches, by mark and sweep.
//!
//! All allocated slots begin as garbage. The sweep walks each tree in memory and the trees of each
//! root in the directory, and takes their slots out of the garbage. What remains is freed.
//!
//! Checkpoints go on during a sweep. A new tree has only blocks of the trees that existed when the
//! sweep began, and slots that were free then. The sweep frees none of those.
//!
//! A sweep changes no block of any root, so a crash during a sweep loses nothing.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::{io, thread};

use dqlite_log::names::{self, SnapshotName};
use dqlite_log::snapshot;

use super::blocks::{Blocks, check_access, offset};
use super::file::PageFile;
use super::link::{Block, TreePosition};
use super::root::Root;
use super::space::{self, Slots};
use super::tree::Tree;
use crate::page::pool::Page;
use crate::sync::lock;

/// Checkpoints get a turn after so many holes.
const HOLES_PER_TURN: usize = 64;

type Snapshots = BTreeSet<SnapshotName>;

/// What a sweep has kept.
pub(crate) struct Kept {
    /// The root of each snapshot in the directory; `None` for a snapshot of format 1.
    pub(crate) roots: Vec<Option<Root>>,
    /// The pages that no current tree has, and that stay for a reader or a root.
    pub(crate) outdated_pages: u64,
}

/// Walks trees, and takes their slots out of the garbage.
struct Marker<'a> {
    blocks: &'a Blocks,
    /// The slots that were allocated when the sweep began, and that no walked tree reaches.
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
        if blocks.has_garbage.load(Ordering::Relaxed) {
            return Ok(true);
        }

        // Nobody tells the page file when an old root is removed, so it compares the names.
        let snapshots = names::snapshots(&self.directory.list()?);
        Ok(snapshots != *lock(&self.swept))
    }

    /// Returns true after a start, and when much was written since the last sweep.
    pub fn is_sweep_due(&self) -> bool {
        self.sweep_budget.load(Ordering::Relaxed) == 0
    }

    /// `current` has the bases of the committed states. The other trees in memory are kept, too.
    pub(crate) fn sweep(&self, current: &[Arc<Tree>]) -> io::Result<Kept> {
        check_access();
        let mut swept = lock(&self.swept);

        // The slots and the trees are taken under the writer's lock, so they fit each other.
        // Otherwise a checkpoint could have taken slots whose tree does not exist yet.
        let (blocks, allocated, trees) = self.with_output(|output, blocks| {
            // The flag is cleared first, so a tree that is dropped from now on sets it again.
            blocks.has_garbage.store(false, Ordering::Relaxed);
            let trees = self.live_trees();
            Ok((Arc::clone(blocks), output.space.allocated(), trees))
        })?;
        let allocated_count = allocated.count();

        let mut marker = Marker {
            blocks: &blocks,
            garbage: allocated,
            kept_pages: 0,
            seen: HashSet::new(),
        };
        let (snapshots, roots) = match self.mark_all(&mut marker, current, &trees) {
            Ok(found) => found,
            Err(reason) => {
                // Invariant 6: the pages below an unreadable inner node still look like garbage.
                blocks.has_garbage.store(true, Ordering::Relaxed);
                return Err(reason);
            }
        };
        *swept = snapshots;
        debug_assert!(
            self.spares_all_tops(&marker.garbage),
            "a sweep keeps each tree, also one that was written meanwhile"
        );

        let budget = space::sweep_budget(allocated_count - marker.garbage.count());
        self.sweep_budget.store(budget, Ordering::Relaxed);
        self.release(&marker.garbage, budget)?;

        Ok(Kept {
            roots,
            outdated_pages: marker.kept_pages,
        })
    }

    fn live_trees(&self) -> Vec<Arc<Tree>> {
        lock(&self.trees).iter().filter_map(Weak::upgrade).collect()
    }

    fn spares_all_tops(&self, garbage: &Slots) -> bool {
        let is_spared =
            |tree: &Arc<Tree>| tree.top().link.slots().all(|slot| !garbage.contains(slot));
        self.live_trees().iter().all(is_spared)
    }

    /// Marks all that invariant 2 keeps. Returns the snapshots in the directory, and their roots.
    fn mark_all(
        &self,
        marker: &mut Marker<'_>,
        current: &[Arc<Tree>],
        trees: &[Arc<Tree>],
    ) -> io::Result<(Snapshots, Vec<Option<Root>>)> {
        // A slot counts at its first visit. So after the current trees, only outdated pages count.
        for tree in current {
            marker.mark(tree.top(), tree.page_count())?;
        }
        marker.kept_pages = 0;

        // The trees were collected before the directory is listed. A checkpoint holds its trees
        // until its root has a name, so one of the two lists has them. In the other order, a root
        // could get its name after the listing, and lose its trees before they are collected.
        for tree in trees {
            marker.mark(tree.top(), tree.page_count())?;
        }
        self.mark_roots(marker)
    }

    fn mark_roots(&self, marker: &mut Marker<'_>) -> io::Result<(Snapshots, Vec<Option<Root>>)> {
        let snapshots = names::snapshots(&self.directory.list()?);

        // The older root counts, too: a start falls back to it if the newest one is damaged.
        let mut roots = Vec::new();
        for name in &snapshots {
            let read = match snapshot::read(&*self.directory, *name, &|it, _| Root::read(it)) {
                Ok(read) => read,
                // A checkpoint has removed this root since the listing, so nothing needs its tree.
                Err(_) if !names::snapshots(&self.directory.list()?).contains(name) => continue,
                Err(reason) => return Err(reason),
            };
            let Ok((_, root)) = read else {
                // A snapshot of format 1 names no slot, and a damaged root cannot be loaded.
                roots.push(None);
                continue;
            };

            for database in &root.databases {
                let top = Block {
                    position: TreePosition::top(database.page_count),
                    link: database.top,
                };
                marker.mark(top, database.page_count)?;
            }
            roots.push(Some(root));
        }

        // A crash must not bring back a root that the list lacks. Old roots are removed without a
        // sync, and such a root would return with links to slots that have other blocks by then.
        self.directory.sync()?;
        Ok((snapshots, roots))
    }

    /// Frees the garbage, and returns to the file system what the next checkpoints will not need.
    fn release(&self, garbage: &Slots, budget: u32) -> io::Result<()> {
        let holes = self.with_output(|output, _| Ok(output.space.release(garbage, budget)))?;

        for turn in holes.chunks(HOLES_PER_TURN) {
            // A file system without holes keeps the space, and the slots are still used again.
            let _ = self.with_output(|output, _| {
                for run in turn {
                    output.file.punch_hole(offset(run.start)..offset(run.end))?;
                }
                Ok(())
            });
            // The lock is not fair, so a waiting checkpoint would not get it otherwise.
            thread::yield_now();
        }

        // The file is cut under the same lock that moves the end, so no block is appended between.
        self.with_output(|output, _| {
            let has_shrunk = output.space.add_holes(holes);
            let end_bytes = offset(output.space.end());
            if has_shrunk && end_bytes < output.file.size()? {
                output.file.truncate(end_bytes)?;
            }
            Ok(())
        })
    }
}

impl Marker<'_> {
    /// Marks a block and all below it. Reads no page, and adds nothing to the cache.
    fn mark(&mut self, block: Block, page_count: u32) -> io::Result<()> {
        let is_page = block.position.level == 0;
        for slot in block.link.slots() {
            let is_first_visit = self.garbage.remove(slot);
            if is_first_visit && is_page {
                self.kept_pages += 1;
            }
        }

        if is_page || !self.seen.insert(block) {
            return Ok(());
        }

        let node = match self.blocks.cache.with(&block.link, Page::clone) {
            Some(cached) => cached,
            None => self.blocks.read(&block)?,
        };
        for child in block.position.parse_inner_node(&node, page_count) {
            self.mark(child, page_count)?;
        }
        Ok(())
    }
}
