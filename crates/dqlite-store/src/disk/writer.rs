//! Writes new trees: the changed pages, and the inner nodes above them.
//!
//! A changed page gets a new slot, so its parent gets a new link and a new slot, and so on up to
//! the top. All other links are copied from the base, whose blocks stay as they are.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dqlite_log::snapshot::Progress;

use super::blocks::{Blocks, offset};
use super::file::{Output, PageFile};
use super::hashes::Hashes;
use super::link::{Block, Link, TreePosition, inner_node_hash};
use super::space::Slots;
use super::tree::Tree;
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};

/// Blocks are collected up to this number, so that adjacent ones share a call.
const PENDING_BLOCKS: usize = 512;
/// The disk begins to write a run of this many adjacent slots at once, while the writer hashes the
/// next blocks. The slots of shorter runs count as scattered.
const LONG_RUN_BLOCKS: usize = 32;
/// The file is synced after this many scattered blocks, or after this many blocks in all. That
/// limits what a commit finds in the disk's queue, where a long run takes far less time for each
/// block.
const SYNC_SCATTERED_BLOCKS: usize = PENDING_BLOCKS / 2;
const SYNC_BLOCKS: usize = 4096;
/// A writer that has time syncs after this many blocks, and rests. A sync flushes the disk's whole
/// cache, so the next commit would otherwise pay for these blocks.
const STEP_BLOCKS: usize = 16;
/// The progress for writing a page and its share of the inner nodes. Reading one counts as 1.
pub(crate) const PAGE_WORK: u64 = 4;

/// Why pages are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The pages leave their state, and are likely to be read again soon. So they enter the cache.
    Checkpoint,
    /// The pages come from another node. They would replace those that queries need in the cache.
    /// The member is of no use before the end, so several threads hash them.
    CatchUp,
}

/// The difference between a state and its base.
pub(crate) struct Update<'a> {
    pub(crate) base: Option<&'a Tree>,
    /// In order, and with all pages that the base lacks.
    pub(crate) pages: Vec<(u32, &'a Page)>,
    pub(crate) page_count: u32,
    /// Blocks that another node could not send, or whose difference cannot be applied. They get
    /// these links without slots. The first page of each must be among the changed pages.
    pub(crate) lost: &'a [Block],
}

struct Writer<'a> {
    output: &'a mut Output,
    blocks: &'a Blocks,
    purpose: Purpose,
    progress: Progress<'a>,
    /// The blocks that have a slot, and are not written yet.
    pending: Vec<(u32, Page)>,
    /// The slots that were taken, and whose blocks are not known to be durable.
    unsynced_blocks: usize,
    /// Those of them that are written, and the scattered ones among these.
    written_blocks: usize,
    scattered_blocks: usize,
    taken_slots: Vec<u32>,
    /// Tells other threads of the progress.
    written_slots: &'a AtomicU32,
}

impl PageFile {
    /// Returns a durable tree for each update. After an error, the taken slots are free again.
    ///
    /// A retry writes all blocks again. It cannot just sync again: after a failed sync, Linux may
    /// drop the unwritten data, and report success for the next sync.
    pub(crate) fn write(
        &self,
        updates: &[Update<'_>],
        purpose: Purpose,
        progress: Progress<'_>,
    ) -> io::Result<Vec<Arc<Tree>>> {
        self.with_output(|output, blocks| {
            let mut writer = Writer {
                output,
                blocks,
                purpose,
                progress,
                pending: Vec::new(),
                unsynced_blocks: 0,
                written_blocks: 0,
                scattered_blocks: 0,
                taken_slots: Vec::new(),
                written_slots: &self.written_slots,
            };
            let tops = match writer.write_all(updates) {
                Ok(tops) => tops,
                Err(reason) => {
                    writer.release_taken_slots();
                    return Err(reason);
                }
            };

            let taken = u32::try_from(writer.taken_slots.len()).expect("a number of slots");
            let spend = |budget: u32| budget.saturating_sub(taken);
            self.sweep_budget
                .update(Ordering::Relaxed, Ordering::Relaxed, spend);

            // A root is made of trees, so this also keeps unsynced blocks out of each root.
            invariant(writer.unsynced_blocks == 0, "a tree has only synced blocks");
            let mut trees = Vec::with_capacity(updates.len());
            for (top, update) in tops.into_iter().zip(updates) {
                trees.push(self.add_tree(blocks, top, update.page_count));
            }
            Ok(trees)
        })
    }
}

impl Writer<'_> {
    /// Writes and syncs the blocks of all updates. Returns the link to the top of each.
    fn write_all(&mut self, updates: &[Update<'_>]) -> io::Result<Vec<Link>> {
        let mut tops = Vec::new();
        for update in updates {
            let top = TreePosition::top(update.page_count);
            let old = update.base.and_then(|base| base.block_to_keep(top));

            let (purpose, hashes) = (self.purpose, Hashes::new(&update.pages));
            let mut write = || self.write_block(update, &hashes, top, &update.pages, old);
            tops.push(match purpose {
                Purpose::Checkpoint => write()?,
                Purpose::CatchUp => hashes.with_helpers(write)?,
            });
        }

        self.write_pending()?;
        self.sync()?;
        Ok(tops)
    }

    /// Returns the link to the block at a position. `pages` are the changed pages at or below it.
    ///
    /// If the block is unchanged, nothing is written, and the result is the link of the `old` one.
    fn write_block(
        &mut self,
        update: &Update<'_>,
        hashes: &Hashes<'_>,
        position: TreePosition,
        pages: &[(u32, &Page)],
        old: Option<Block>,
    ) -> io::Result<Link> {
        // A new size alone changes an inner node. If a database shrinks from 200 to 150 pages, its
        // second inner node loses 50 links, and must get another hash.
        let old_page_count = update.base.map_or(0, Tree::page_count);
        let has_same_size =
            position.pages_within(old_page_count) == position.pages_within(update.page_count);
        if pages.is_empty() && has_same_size {
            return old.map(|old| old.link).ok_or_else(|| lacks(position));
        }

        if let Some(lost) = update.lost.iter().find(|lost| lost.position == position) {
            return Ok(lost.link.without_slots());
        }
        if position.level == 0 && pages.iter().any(|(_, page)| header::is_lost(page)) {
            return Ok(Link::UNKNOWN);
        }

        // The copies of an inner node lie on both sides of its children, which mostly keeps them
        // far enough apart. That is why the first slot is taken before the children are written.
        let first_slot = self.output.space.allocate()?;
        self.record_slot(first_slot);
        let (bytes, hash) = if position.level > 0 {
            self.write_children(update, hashes, position, pages, old)?
        } else if let [(number, page)] = pages {
            self.progress.add(PAGE_WORK);
            (Page::clone(page), hashes.of(*number))
        } else {
            return Err(lacks(position));
        };
        let mut second_slot = 0;
        if position.is_stored_twice() {
            second_slot = self.output.space.allocate_far_from(first_slot)?;
            self.record_slot(second_slot);
        }

        let link = Link {
            slots: [first_slot, second_slot],
            checksum: position.checksum(&bytes),
            hash,
        };
        // The next write reads the inner nodes. The key of the cache is the content, so the entry
        // does no harm if this write fails.
        if position.level > 0 || self.purpose == Purpose::Checkpoint {
            self.blocks.cache.insert(&link, &bytes, true);
        }

        for slot in link.slots() {
            self.pending.push((slot, Page::clone(&bytes)));
        }
        if self.pending.len() >= STEP_BLOCKS && self.progress.is_ahead() {
            self.write_pending()?;
            self.sync()?;
            self.progress.rest();
        } else if self.pending.len() >= PENDING_BLOCKS {
            self.flush()?;
        }
        Ok(link)
    }

    /// Writes the changed blocks below an inner node. Returns the bytes and the hash of the node.
    fn write_children(
        &mut self,
        update: &Update<'_>,
        hashes: &Hashes<'_>,
        position: TreePosition,
        mut pages: &[(u32, &Page)],
        old: Option<Block>,
    ) -> io::Result<(Page, u128)> {
        let old_children = match (update.base, old) {
            (Some(base), Some(old)) => base.children_to_keep(old),
            // If a tree grows from 128 to 129 pages, its old top becomes a child of the new one.
            (Some(base), None) => {
                let first_child = position.children(update.page_count).next();
                Vec::from_iter(first_child.and_then(|child| base.block_to_keep(child)))
            }
            (None, _) => Vec::new(),
        };

        let mut links = Vec::new();
        for (nth, child) in position.children(update.page_count).enumerate() {
            // The pages are in order, so those of this child come first.
            let is_below_child =
                |number| TreePosition::of_page(number).ancestor(child.level) == child;
            let count = pages
                .iter()
                .take_while(|(number, _)| is_below_child(*number))
                .count();
            let (child_pages, later_pages) = pages.split_at(count);
            pages = later_pages;

            let old_child = old_children.get(nth).copied();
            links.push(self.write_block(update, hashes, child, child_pages, old_child)?);
        }
        invariant(pages.is_empty(), "a tree gets each changed page");

        let mut bytes = [0; PAGE_BYTES];
        let (fields, _) = bytes.as_chunks_mut();
        for (field, link) in fields.iter_mut().zip(&links) {
            *field = link.encode();
        }
        Ok((new_page(&bytes), inner_node_hash(&links)))
    }

    fn record_slot(&mut self, slot: u32) {
        self.taken_slots.push(slot);
        self.unsynced_blocks += 1;
    }

    /// Undoes a failed attempt. No tree reaches its slots, and the log may need their space.
    fn release_taken_slots(&mut self) {
        let mut taken = Slots::default();
        for &slot in &self.taken_slots {
            taken.insert(slot);
        }

        let runs = self.output.space.release(&taken, 0);
        let [holes, refused] = self.output.punch(&runs);
        // The first error is reported. A file that stays longer does no harm.
        let _ = self.output.add_holes(&holes, &refused);
    }

    /// Writes the pending blocks, and syncs if the disk's queue may have grown too long.
    fn flush(&mut self) -> io::Result<()> {
        self.write_pending()?;

        if self.scattered_blocks >= SYNC_SCATTERED_BLOCKS || self.written_blocks >= SYNC_BLOCKS {
            self.sync()?;
        }
        Ok(())
    }

    /// Writes each run of adjacent slots with one call.
    fn write_pending(&mut self) -> io::Result<()> {
        self.pending.sort_unstable_by_key(|(slot, _)| *slot);
        let has_distinct_slots = self.pending.is_sorted_by(|one, next| one.0 < next.0);
        invariant(has_distinct_slots, "a slot gets one block");

        let mut bytes = Vec::new();
        for run in self.pending.chunk_by(|one, next| one.0 + 1 == next.0) {
            bytes.clear();
            for (slot, page) in run {
                invariant(
                    self.output.space.is_allocated(*slot),
                    "a written slot was taken from the free ones",
                );
                bytes.extend_from_slice(page.as_slice());
            }

            let (first_slot, _) = run[0];
            let start = offset(first_slot);
            self.output.file.write_at(&bytes, start)?;
            if run.len() >= LONG_RUN_BLOCKS {
                let end = start + bytes.len() as u64;
                self.output.file.start_writeback(start..end);
            } else {
                self.scattered_blocks += run.len();
            }
        }

        self.written_blocks += self.pending.len();
        let count = u32::try_from(self.pending.len()).expect("a number of slots");
        self.written_slots.fetch_add(count, Ordering::Relaxed);
        self.pending.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.output.file.sync()?;

        self.unsynced_blocks -= self.written_blocks;
        (self.written_blocks, self.scattered_blocks) = (0, 0);
        Ok(())
    }
}

fn lacks(position: TreePosition) -> io::Error {
    io::Error::other(format!(
        "neither memory nor the last checkpoint has {position}"
    ))
}
