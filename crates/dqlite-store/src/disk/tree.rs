//! The stored pages of one state. No sweep frees the blocks of a tree while the tree exists.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::blocks::Blocks;
use super::link::{Block, Link, Place};
use crate::page::pool::Page;

pub(crate) struct Tree {
    blocks: Arc<Blocks>,
    top: Block,
    page_count: u32,
    /// Each read passes the top, so the top bypasses the cache and its lock.
    top_bytes: OnceLock<Page>,
}

impl Tree {
    pub(super) fn new(blocks: Arc<Blocks>, link: Link, page_count: u32) -> Self {
        let place = Place::top(page_count);
        Self {
            blocks,
            top: Block { place, link },
            page_count,
            top_bytes: OnceLock::new(),
        }
    }

    pub(crate) const fn page_count(&self) -> u32 {
        self.page_count
    }

    pub(crate) const fn top(&self) -> Block {
        self.top
    }

    pub(crate) fn page(&self, number: u32) -> io::Result<Page> {
        self.read(Place::of_page(number))
    }

    pub(crate) fn page_link(&self, number: u32) -> io::Result<Link> {
        Ok(self.block(Place::of_page(number))?.link)
    }

    /// Returns true if the tree has a block in this place.
    pub(crate) fn contains(&self, place: Place) -> bool {
        place.level <= self.top.place.level && place.pages_within(self.page_count) > 0
    }

    /// Reads a page or a table.
    pub(crate) fn read(&self, place: Place) -> io::Result<Page> {
        self.with(&self.block(place)?, Page::clone)
    }

    /// Follows the links from the top to a place.
    pub(crate) fn block(&self, place: Place) -> io::Result<Block> {
        if !self.contains(place) {
            return Err(io::Error::other(format!("the checkpoint lacks {place}")));
        }
        let mut levels = (place.level..self.top.place.level).rev();
        levels.try_fold(self.top, |table, level| {
            self.with(&table, |bytes| place.ancestor(level).find_in(bytes))
        })
    }

    /// The blocks right below a place, which may lie above the top or behind the end.
    pub(crate) fn children(&self, place: Place) -> io::Result<Vec<Block>> {
        if self.contains(place) {
            let table = self.read(place)?;
            return Ok(place.parse_table(&table, self.page_count));
        }
        let is_above_top = place.index == 0 && place.level == self.top.place.level + 1;
        Ok(Vec::from_iter(is_above_top.then_some(self.top)))
    }

    /// Adds the pages that both trees have with different contents. Equal subtrees are skipped.
    pub(crate) fn add_differences(&self, other: &Self, numbers: &mut Vec<u32>) -> io::Result<()> {
        let level = self.top.place.level.min(other.top.place.level) + 1;
        let mut tables = vec![Place { level, index: 0 }];
        while let Some(table) = tables.pop() {
            for (one, other) in self
                .children(table)?
                .into_iter()
                .zip(other.children(table)?)
            {
                match one.place.level {
                    _ if one.link.hash == other.link.hash => {}
                    0 => numbers.push(one.place.first_page()),
                    _ => tables.push(one.place),
                }
            }
        }
        Ok(())
    }

    /// Reads all copies of the blocks that begin at this page, past the cache. Returns the damage.
    pub(crate) fn check(&self, number: u32) -> Vec<io::Error> {
        let places = (0..=self.top.place.level).map(|level| Place::of_page(number).ancestor(level));
        // A lost table is reported once, with its own place.
        let blocks = places
            .filter(|place| place.first_page() == number)
            .flat_map(|it| self.block(it));
        let copies = blocks.flat_map(|block| block.link.slots().map(move |slot| (block, slot)));
        copies
            .filter_map(|(block, slot)| self.blocks.read_copy(&block, slot).err())
            .collect()
    }

    fn with<T>(&self, block: &Block, read: impl Fn(&Page) -> T) -> io::Result<T> {
        if block.place != self.top.place {
            return self.blocks.with(block, read);
        }
        if let Some(bytes) = self.top_bytes.get() {
            return Ok(read(bytes));
        }
        let bytes = self.blocks.with(block, Page::clone)?;
        Ok(read(self.top_bytes.get_or_init(|| bytes)))
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        self.blocks.has_garbage.store(true, Ordering::Relaxed);
    }
}
