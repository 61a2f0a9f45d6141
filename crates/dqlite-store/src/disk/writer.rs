//! Writes new trees: the changed pages, and the inner nodes above them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::blocks::{Blocks, offset};
use super::file::{Output, PageFile};
use super::link::{Link, TreePosition, inner_node_hash, page_hash};
use super::tree::Tree;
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
    taken_slots: u32,
}

impl PageFile {
    /// Returns a durable tree for each update. After an error, the written blocks are garbage.
    pub(crate) fn write(&self, updates: &[Update<'_>]) -> io::Result<Vec<Arc<Tree>>> {
        self.with_output(|output, blocks| {
            let mut writer = Writer {
                output,
                blocks,
                pending: Vec::new(),
                taken_slots: 0,
            };
            let tops = writer.write_all(updates);
            let spend = |budget: u32| budget.saturating_sub(writer.taken_slots);
            self.sweep_budget
                .update(Ordering::Relaxed, Ordering::Relaxed, spend);
            let tops = tops.inspect_err(|_| blocks.has_garbage.store(true, Ordering::Relaxed))?;
            let trees = tops.into_iter().zip(updates);
            Ok(trees
                .map(|(top, it)| self.add_tree(blocks, top, it.page_count))
                .collect())
        })
    }
}

impl Writer<'_> {
    fn write_all(&mut self, updates: &[Update<'_>]) -> io::Result<Vec<Link>> {
        let mut tops = Vec::new();
        for update in updates {
            let top = TreePosition::top(update.page_count);
            tops.push(self.link(update, top, &update.pages, || match update.base {
                Some(base) => base.block(top).map(|block| block.link),
                None => Err(lacks(top)),
            })?);
        }
        self.flush().map(|()| tops)
    }

    /// Writes the block in a position if `pages` or the new size change it, and else keeps `old`.
    fn link(
        &mut self,
        update: &Update<'_>,
        position: TreePosition,
        pages: &[(u32, &Page)],
        old: impl FnOnce() -> io::Result<Link>,
    ) -> io::Result<Link> {
        let old_count = update.base.map_or(0, Tree::page_count);
        if pages.is_empty()
            && position.pages_within(old_count) == position.pages_within(update.page_count)
        {
            return old();
        }
        // The copies of an inner node lie on both sides of its children, so one bad sector spares one.
        let first_slot = self.allocate()?;
        let (bytes, hash) = match pages {
            _ if position.level > 0 => self.node(update, position, pages)?,
            [(_, page)] => (Page::clone(page), page_hash(page)),
            _ => return Err(lacks(position)),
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
        self.blocks.cache.insert(&link, &bytes, true);
        self.pending
            .extend(link.slots().map(|slot| (slot, Page::clone(&bytes))));
        if self.pending.len() >= SYNC_BLOCKS {
            self.flush()?;
        }
        Ok(link)
    }

    fn node(
        &mut self,
        update: &Update<'_>,
        position: TreePosition,
        mut pages: &[(u32, &Page)],
    ) -> io::Result<(Page, u128)> {
        // A lost inner node does no harm if all pages below it are new.
        let old = update
            .base
            .map_or(Ok(Vec::new()), |base| base.children(position));
        let mut links = Vec::new();
        for (nth, child) in position.children(update.page_count).enumerate() {
            let is_below =
                |it: &&(u32, _)| TreePosition::of_page(it.0).ancestor(child.level) == child;
            let below;
            (below, pages) = pages.split_at(pages.iter().take_while(is_below).count());
            links.push(self.link(update, child, below, || match &old {
                Ok(old) => old.get(nth).map(|it| it.link).ok_or_else(|| lacks(child)),
                Err(reason) => Err(io::Error::other(reason.to_string())),
            })?);
        }
        let mut bytes = [0; PAGE_BYTES];
        for (bytes, link) in bytes.as_chunks_mut().0.iter_mut().zip(&links) {
            *bytes = link.encode();
        }
        Ok((new_page(&bytes), inner_node_hash(&links)))
    }

    fn allocate(&mut self) -> io::Result<u32> {
        self.taken_slots += 1;
        self.output.space.allocate()
    }

    /// Writes each run of adjacent slots with one call, and syncs.
    fn flush(&mut self) -> io::Result<()> {
        self.pending.sort_unstable_by_key(|(slot, _)| *slot);
        let mut bytes = Vec::new();
        for run in self.pending.chunk_by(|one, next| one.0 + 1 == next.0) {
            bytes.clear();
            for (_, page) in run {
                bytes.extend_from_slice(page.as_slice());
            }
            self.output.file.write_at(&bytes, offset(run[0].0))?;
        }
        self.pending.clear();
        self.output.file.sync()
    }
}

fn lacks(position: TreePosition) -> io::Error {
    io::Error::other(format!(
        "neither memory nor the last checkpoint has {position}"
    ))
}
