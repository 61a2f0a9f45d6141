//! Frees the slots that no tree reaches, by mark and sweep.
//!
//! All allocated slots begin as garbage. The sweep walks each tree in memory and the trees of each
//! root in the directory, and takes their slots out of the garbage. What remains is freed.
//!
//! Checkpoints go on during a sweep. A new tree has only blocks of the trees that existed when the
//! sweep began, and slots that were free then. The sweep frees none of those.
//!
//! A sweep changes no block of any root, so a crash during a sweep loses nothing.
//!
//! # Inner nodes that cannot be read
//!
//! The pages below such a node look like garbage, and the error may pass. But the other databases
//! must get their space back, even if the damage lasts. So the first sweep that meets the node
//! notes the *suspects*: all slots that are allocated then, except those that a tree has at another
//! position. A block never changes its position, so those cannot lie below the node. No sweep frees
//! a suspect until all inner nodes can be read again, or are gone with their database.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::{io, thread};

use dqlite_log::names::{self, SnapshotName};
use dqlite_log::snapshot;

use super::blocks::{Blocks, check_access};
use super::file::{PageFile, Swept, UnreadableNode};
use super::link::{Block, Link, TreePosition};
use super::root::Root;
use super::space::{self, Slots};
use super::tree::Tree;
use crate::page::pool::Page;
use crate::sync::lock;

/// The number of holes after which checkpoints get a turn.
const HOLES_PER_TURN: usize = 64;

type Snapshots = BTreeSet<SnapshotName>;

/// What a sweep has kept.
pub(crate) struct Kept {
    /// The root of each snapshot in the directory; `None` for a snapshot of format 1.
    pub(crate) roots: Vec<Option<Root>>,
    /// The pages that no current tree has, and that stay for a reader or a root.
    pub(crate) outdated_pages: u64,
    /// Those of them that a root keeps.
    pub(crate) pages_of_roots: u64,
    /// True if a root has an unreadable inner node that no current tree has.
    pub(crate) has_damaged_root: bool,
    /// Why the suspects were kept, if there are any.
    pub(crate) damage: Option<io::Error>,
}

/// Walks trees, and takes their slots out of the garbage.
struct Marker<'a> {
    blocks: &'a Blocks,
    /// The slots that were allocated when the sweep began, and that no walked tree reaches.
    garbage: Slots,
    kept_pages: u64,
    /// Trees share most inner nodes, and each inner node is read once.
    seen: HashSet<(Block, u64)>,
    /// The walk leaves out the blocks that may lie below these nodes.
    skipped: Vec<UnreadableNode>,
    /// The inner nodes that could not be read, and the first error.
    unreadable: BTreeSet<UnreadableNode>,
    damage: Option<io::Error>,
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
        Ok(snapshots != lock(&self.swept).snapshots)
    }

    /// Returns true after a start, and when much was written since the last sweep.
    pub fn is_sweep_due(&self) -> bool {
        self.sweep_budget.load(Ordering::Relaxed) == 0
    }

    /// `current` has the bases of the committed states. The other trees in memory are kept, too.
    ///
    /// With `keeps_reserve`, the free slots that the next checkpoints need keep their space.
    pub(crate) fn sweep(&self, current: &[Arc<Tree>], keeps_reserve: bool) -> io::Result<Kept> {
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

        let found = self.find_garbage(&blocks, allocated, current, &trees, &mut swept);
        if !found.as_ref().is_ok_and(|(_, kept)| kept.damage.is_none()) {
            blocks.has_garbage.store(true, Ordering::Relaxed);
        }
        let (mut garbage, kept) = found?;
        self.spare_failed_slots(&blocks, &mut swept, &mut garbage);
        debug_assert!(
            self.spares_all_tops(&garbage),
            "a sweep keeps each tree, also one that was written meanwhile"
        );

        let budget = space::sweep_budget(allocated_count - garbage.count());
        self.sweep_budget.store(budget, Ordering::Relaxed);
        self.release(&garbage, if keeps_reserve { budget } else { 0 })?;
        Ok(kept)
    }

    /// Returns those of the allocated slots that no tree can reach.
    fn find_garbage(
        &self,
        blocks: &Blocks,
        allocated: Slots,
        current: &[Arc<Tree>],
        trees: &[Arc<Tree>],
        swept: &mut Swept,
    ) -> io::Result<(Slots, Kept)> {
        let mut marker = Marker::new(blocks, allocated.clone());
        let (snapshots, kept) = self.mark_all(&mut marker, current, trees)?;

        // Invariant 6. Only a new loss adds suspects, or each sweep would keep more.
        let newly_lost = marker.unreadable.difference(&swept.unreadable);
        let newly_lost: Vec<_> = newly_lost.copied().collect();
        if !newly_lost.is_empty() {
            let mut elsewhere = Marker::new(blocks, allocated);
            elsewhere.skipped = newly_lost;
            self.mark_all(&mut elsewhere, current, trees)?;
            swept.suspects.add_all(&elsewhere.garbage);
        }
        if marker.unreadable.is_empty() {
            swept.suspects = Slots::default();
        }
        marker.garbage.remove_all(&swept.suspects);

        swept.unreadable = marker.unreadable;
        swept.snapshots = snapshots;
        Ok((marker.garbage, kept))
    }

    pub(super) fn live_trees(&self) -> Vec<Arc<Tree>> {
        lock(&self.trees).iter().filter_map(Weak::upgrade).collect()
    }

    fn spares_all_tops(&self, garbage: &Slots) -> bool {
        let is_spared =
            |tree: &Arc<Tree>| tree.top().link.slots().all(|slot| !garbage.contains(slot));
        self.live_trees().iter().all(is_spared)
    }

    /// Marks all that invariant 2 keeps. Also returns the snapshots in the directory.
    fn mark_all(
        &self,
        marker: &mut Marker<'_>,
        current: &[Arc<Tree>],
        trees: &[Arc<Tree>],
    ) -> io::Result<(Snapshots, Kept)> {
        // A slot counts at its first visit. So after the current trees, only outdated pages count.
        for tree in current {
            marker.mark(tree.top(), tree.page_count());
        }
        marker.kept_pages = 0;
        let unreadable_before = marker.unreadable.len();

        // The trees were collected before the directory is listed. A checkpoint holds its trees
        // until its root has a name, so one of the two lists has them. In the other order, a root
        // could get its name after the listing, and lose its trees before they are collected.
        let (snapshots, roots) = self.mark_roots(marker)?;
        let pages_of_roots = marker.kept_pages;
        let has_damaged_root = marker.unreadable.len() > unreadable_before;

        for tree in trees {
            marker.mark(tree.top(), tree.page_count());
        }

        let kept = Kept {
            roots,
            outdated_pages: marker.kept_pages,
            pages_of_roots,
            has_damaged_root,
            damage: marker.damage.take(),
        };
        Ok((snapshots, kept))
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
                marker.mark(top, database.page_count);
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
        let runs = self.with_output(|output, _| Ok(output.space.release(garbage, budget)))?;

        let (mut holes, mut refused) = (Vec::new(), Vec::new());
        for turn in runs.chunks(HOLES_PER_TURN) {
            let [punched, kept] = self.with_output(|output, _| Ok(output.punch(turn)))?;
            holes.extend(punched);
            refused.extend(kept);

            // The lock is not fair, so a waiting checkpoint would not get it otherwise.
            thread::yield_now();
        }

        // The file is cut under the same lock that moves the end, so no block is appended between.
        self.with_output(|output, _| output.add_holes(&holes, &refused))
    }
}

impl<'a> Marker<'a> {
    fn new(blocks: &'a Blocks, allocated: Slots) -> Self {
        Self {
            blocks,
            garbage: allocated,
            kept_pages: 0,
            seen: HashSet::new(),
            skipped: Vec::new(),
            unreadable: BTreeSet::new(),
            damage: None,
        }
    }

    /// Marks a block and all below it. Reads no page, and adds nothing to the cache.
    fn mark(&mut self, block: Block, page_count: u32) {
        if block.link == Link::UNKNOWN {
            return;
        }

        // The anchor stays with all that it has. Its tree may have been smaller, but its unused
        // links are zeros, which the test above skips.
        if let Some(anchor) = block.anchor() {
            self.blocks.note_damage(&block);
            return self.mark(anchor, page_count);
        }
        if !block.link.has_slots() {
            return self.blocks.note_damage(&block);
        }

        let is_page = block.position.level == 0;
        let is_skipped = self.skipped.iter().any(|it| it.may_have(block.position));
        for slot in block.link.slots().filter(|_| !is_skipped) {
            let is_first_visit = self.garbage.remove(slot);
            if is_first_visit && is_page {
                self.kept_pages += 1;
            }
        }
        let pages = block.position.pages_within(page_count);
        if is_page || !self.seen.insert((block, pages)) {
            return;
        }

        let cached = self.blocks.cache.with(&block.link, Page::clone);
        match cached.map_or_else(|| self.blocks.read(&block), Ok) {
            Ok(node) => {
                for child in block.position.parse_inner_node(&node, page_count) {
                    self.mark(child, page_count);
                }
            }
            Err(reason) => {
                self.unreadable.insert(UnreadableNode {
                    slots: block.link.slots,
                    position: block.position,
                    pages,
                });
                self.damage.get_or_insert(reason);
            }
        }
    }
}
