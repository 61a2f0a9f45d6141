//! Writes new trees: the changed pages, and the inner nodes above them.
//!
//! A changed page gets a new slot, so its parent gets a new link and a new slot, and so on up to
//! the top. All other links are copied from the base, whose blocks stay as they are.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::blocks::{Blocks, offset};
use super::file::{Output, PageFile};
use super::link::{Link, TreePosition, inner_node_hash, page_hash};
use super::tree::Tree;
use crate::invariant::invariant;
use crate::page::pool::{PAGE_BYTES, Page, new_page};

/// The file is synced after so many blocks, so a commit finds no more of them in the disk's queue.
const SYNC_BLOCKS: usize = 512;

/// The difference between a state and its base.
pub(crate) struct Update<'a> {
    pub(crate) base: Option<&'a Tree>,
    /// In order, and with all pages that the base lacks.
    pub(crate) pages: Vec<(u32, &'a Page)>,
    pub(crate) page_count: u32,
}

struct Writer<'a> {
    output: &'a mut Output,
    blocks: &'a Blocks,
    /// The blocks that have a slot, and are not written yet.
    pending: Vec<(u32, Page)>,
    /// The slots that were taken, and whose blocks are not known to be durable.
    unsynced_blocks: usize,
    taken_slots: u32,
}

impl PageFile {
    /// Returns a durable tree for each update. After an error, the written blocks are garbage.
    ///
    /// A retry writes all blocks again, to other slots. It cannot just sync again: after a failed
    /// sync, Linux may drop the unwritten data, and report success for the next sync.
    pub(crate) fn write(&self, updates: &[Update<'_>]) -> io::Result<Vec<Arc<Tree>>> {
        self.with_output(|output, blocks| {
            let mut writer = Writer {
                output,
                blocks,
                pending: Vec::new(),
                unsynced_blocks: 0,
                taken_slots: 0,
            };
            let written = writer.write_all(updates);

            // A failed attempt has used slots, too, which only a sweep gets back.
            let spend = |budget: u32| budget.saturating_sub(writer.taken_slots);
            self.sweep_budget
                .update(Ordering::Relaxed, Ordering::Relaxed, spend);
            if written.is_err() {
                blocks.has_garbage.store(true, Ordering::Relaxed);
            }
            let tops = written?;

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
            let old_link = || match update.base {
                Some(base) => Ok(base.block(top)?.link),
                None => Err(lacks(top)),
            };
            tops.push(self.write_block(update, top, &update.pages, old_link)?);
        }

        self.flush()?;
        Ok(tops)
    }

    /// Returns the link to the block at a position. `pages` are the changed pages at or below it.
    ///
    /// If the block is unchanged, nothing is written, and the result is that of `old_link`.
    fn write_block(
        &mut self,
        update: &Update<'_>,
        position: TreePosition,
        pages: &[(u32, &Page)],
        old_link: impl FnOnce() -> io::Result<Link>,
    ) -> io::Result<Link> {
        // A new size alone changes an inner node. If a database shrinks from 200 to 150 pages, its
        // second inner node loses 50 links, and must get another hash.
        let old_page_count = update.base.map_or(0, Tree::page_count);
        let has_same_size =
            position.pages_within(old_page_count) == position.pages_within(update.page_count);
        if pages.is_empty() && has_same_size {
            return old_link();
        }

        // The copies of an inner node lie on both sides of its children, so that one bad sector
        // spares one copy. That is why the first slot is taken before the children are written.
        let first_slot = self.allocate()?;
        let (bytes, hash) = if position.level > 0 {
            self.write_children(update, position, pages)?
        } else if let [(_, page)] = pages {
            (Page::clone(page), page_hash(page))
        } else {
            return Err(lacks(position));
        };
        let second_slot = if position.is_stored_twice() {
            self.allocate()?
        } else {
            0
        };

        let link = Link {
            slots: [first_slot, second_slot],
            checksum: position.checksum(&bytes),
            hash,
        };
        // The page leaves its state after the checkpoint, and is likely to be read again soon. The
        // key of the cache is the content, so the entry does no harm if the write fails.
        self.blocks.cache.insert(&link, &bytes, true);

        for slot in link.slots() {
            self.pending.push((slot, Page::clone(&bytes)));
        }
        if self.pending.len() >= SYNC_BLOCKS {
            self.flush()?;
        }
        Ok(link)
    }

    /// Writes the changed blocks below an inner node. Returns the bytes and the hash of the node.
    fn write_children(
        &mut self,
        update: &Update<'_>,
        position: TreePosition,
        mut pages: &[(u32, &Page)],
    ) -> io::Result<(Page, u128)> {
        // An error counts only when an old link is needed. So a lost inner node does no harm if all
        // pages below it are new.
        let old_children = match update.base {
            Some(base) => base.children(position),
            None => Ok(Vec::new()),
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

            let old_link = || match &old_children {
                Ok(old_children) => match old_children.get(nth) {
                    Some(old_child) => Ok(old_child.link),
                    None => Err(lacks(child)),
                },
                Err(reason) => Err(io::Error::other(reason.to_string())),
            };
            links.push(self.write_block(update, child, child_pages, old_link)?);
        }
        invariant(pages.is_empty(), "a tree gets each changed page");

        let mut bytes = [0; PAGE_BYTES];
        let (fields, _) = bytes.as_chunks_mut();
        for (field, link) in fields.iter_mut().zip(&links) {
            *field = link.encode();
        }
        Ok((new_page(&bytes), inner_node_hash(&links)))
    }

    fn allocate(&mut self) -> io::Result<u32> {
        self.taken_slots += 1;
        self.unsynced_blocks += 1;
        self.output.space.allocate()
    }

    /// Writes each run of adjacent slots with one call, and syncs.
    fn flush(&mut self) -> io::Result<()> {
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
            self.output.file.write_at(&bytes, offset(first_slot))?;
        }
        let written_blocks = self.pending.len();
        self.pending.clear();

        self.output.file.sync()?;
        self.unsynced_blocks -= written_blocks;
        Ok(())
    }
}

fn lacks(position: TreePosition) -> io::Error {
    io::Error::other(format!(
        "neither memory nor the last checkpoint has {position}"
    ))
}
