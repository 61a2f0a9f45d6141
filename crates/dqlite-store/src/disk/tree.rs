//! The stored pages of one state. No sweep frees the blocks of a tree while the tree exists.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::blocks::Blocks;
use super::link::{Block, Link, TreePosition};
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
        let position = TreePosition::top(page_count);
        Self {
            blocks,
            top: Block { position, link },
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
        self.read(TreePosition::of_page(number))
    }

    pub(crate) fn page_link(&self, number: u32) -> io::Result<Link> {
        Ok(self.block(TreePosition::of_page(number))?.link)
    }

    /// Returns true if the tree has a block in this position.
    pub(crate) fn contains(&self, position: TreePosition) -> bool {
        position.level <= self.top.position.level && position.pages_within(self.page_count) > 0
    }

    /// Reads a page or an inner node.
    pub(crate) fn read(&self, position: TreePosition) -> io::Result<Page> {
        self.with(&self.block(position)?, Page::clone)
    }

    /// Follows the links from the top to a position.
    pub(crate) fn block(&self, position: TreePosition) -> io::Result<Block> {
        if !self.contains(position) {
            return Err(io::Error::other(format!("the checkpoint lacks {position}")));
        }
        let mut levels = (position.level..self.top.position.level).rev();
        levels.try_fold(self.top, |node, level| {
            self.with(&node, |bytes| position.ancestor(level).find_in(bytes))
        })
    }

    /// The blocks right below a position, which may lie above the top or behind the end.
    pub(crate) fn children(&self, position: TreePosition) -> io::Result<Vec<Block>> {
        if self.contains(position) {
            let node = self.read(position)?;
            return Ok(position.parse_inner_node(&node, self.page_count));
        }
        let is_above_top = position.index == 0 && position.level == self.top.position.level + 1;
        Ok(Vec::from_iter(is_above_top.then_some(self.top)))
    }

    /// Adds the pages that both trees have with different contents. Equal subtrees are skipped.
    pub(crate) fn add_differences(&self, other: &Self, numbers: &mut Vec<u32>) -> io::Result<()> {
        let level = self.top.position.level.min(other.top.position.level) + 1;
        let mut nodes = vec![TreePosition { level, index: 0 }];
        while let Some(node) = nodes.pop() {
            for (one, other) in self.children(node)?.into_iter().zip(other.children(node)?) {
                match one.position.level {
                    _ if one.link.hash == other.link.hash => {}
                    0 => numbers.push(one.position.first_page()),
                    _ => nodes.push(one.position),
                }
            }
        }
        Ok(())
    }

    /// Reads all copies of the blocks that begin at this page, past the cache. Returns the damage.
    pub(crate) fn check(&self, number: u32) -> Vec<io::Error> {
        let positions = (0..=self.top.position.level)
            .map(|level| TreePosition::of_page(number).ancestor(level));
        // A lost inner node is reported once, with its own position.
        let blocks = positions
            .filter(|position| position.first_page() == number)
            .flat_map(|it| self.block(it));
        let copies = blocks.flat_map(|block| block.link.slots().map(move |slot| (block, slot)));
        copies
            .filter_map(|(block, slot)| self.blocks.read_copy(&block, slot).err())
            .collect()
    }

    fn with<T>(&self, block: &Block, read: impl Fn(&Page) -> T) -> io::Result<T> {
        if block.position != self.top.position {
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
