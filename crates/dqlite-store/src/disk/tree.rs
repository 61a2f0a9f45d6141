//! The stored pages of one state. No sweep frees the blocks of a tree while the tree exists.

use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::blocks::Blocks;
use super::link::{Block, Link, TreePosition};
use crate::page::pool::Page;
use crate::sync::lock;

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

    /// Follows the links from the top to a position. The result has a direct link.
    pub(crate) fn block(&self, position: TreePosition) -> io::Result<Block> {
        self.blocks.resolve(self.linked_block(position)?)
    }

    /// The block with the link that its parent has, which may be indirect.
    pub(crate) fn linked_block(&self, position: TreePosition) -> io::Result<Block> {
        if !self.contains(position) {
            return Err(io::Error::other(format!("the checkpoint lacks {position}")));
        }

        let mut block = self.top;
        for level in (position.level..self.top.position.level).rev() {
            let parent = self.blocks.resolve(block)?;
            block = self.with(&parent, |node| position.ancestor(level).find_in(node))?;
        }
        Ok(block)
    }

    /// The block in a position, for a new tree. Its link is indirect if its parent is lost.
    pub(super) fn block_to_keep(&self, position: TreePosition) -> Option<Block> {
        if !self.contains(position) {
            return None;
        }

        let mut block = self.blocks.resolve(self.top).unwrap_or(self.top);
        while block.position != position {
            let mut children = self.children_to_keep(block).into_iter();
            block = children.find(|child| child.position.covers(position))?;
        }
        Some(block)
    }

    /// The children of an inner node, for a new tree. Their links are direct where possible.
    pub(super) fn children_to_keep(&self, parent: Block) -> Vec<Block> {
        // The caller has tried to resolve the parent already.
        let node = match parent.anchor() {
            None => self.with(&parent, Page::clone).ok(),
            Some(_) => None,
        };
        let Some(node) = node else {
            let link = parent.indirect_link();
            let positions = parent.position.children(self.page_count);
            return positions.map(|position| Block { position, link }).collect();
        };

        // The links to one anchor are equal, and a read of a bad sector can take seconds.
        let mut children = parent.position.parse_inner_node(&node, self.page_count);
        let mut unresolved = None;
        for child in &mut children {
            if unresolved != Some(child.link) {
                match self.blocks.resolve(*child) {
                    Ok(direct) => *child = direct,
                    Err(_) => unresolved = Some(child.link),
                }
            }
        }
        children
    }

    /// The blocks right below a position, which may lie above the top or past the end.
    ///
    /// Trees of different heights meet above the top. If a tree grows from 128 to 129 pages, its
    /// old top becomes the first child of the new top.
    pub(crate) fn children(&self, position: TreePosition) -> io::Result<Vec<Block>> {
        if self.contains(position) {
            let node = self.read(position)?;
            return Ok(position.parse_inner_node(&node, self.page_count));
        }

        let is_parent_of_top = position.index == 0 && position.level == self.top.position.level + 1;
        if is_parent_of_top {
            Ok(vec![self.top])
        } else {
            Ok(Vec::new())
        }
    }

    /// Adds the pages that both trees have with different contents. Equal subtrees are skipped.
    pub(crate) fn add_differences(&self, other: &Self, numbers: &mut Vec<u32>) -> io::Result<()> {
        // The walk begins right above the lower top. The pages that both trees have lie below it.
        let level = self.top.position.level.min(other.top.position.level) + 1;
        let mut differing_nodes = vec![TreePosition { level, index: 0 }];

        while let Some(node) = differing_nodes.pop() {
            let our_children = self.children(node)?;
            let their_children = other.children(node)?;

            for (ours, theirs) in our_children.into_iter().zip(their_children) {
                if ours.link.hash == theirs.link.hash {
                    continue;
                }
                if ours.position.level == 0 {
                    numbers.push(ours.position.first_page());
                } else {
                    differing_nodes.push(ours.position);
                }
            }
        }
        Ok(())
    }

    /// Reads all copies of the blocks that begin at these pages from the disk. Returns the damage.
    pub(crate) fn check(&self, pages: &RangeInclusive<u32>) -> Vec<io::Error> {
        let mut blocks = Vec::new();
        self.collect_blocks(self.top, pages, &mut blocks);

        // Many indirect links lead to one lost anchor, which is reported once.
        blocks.sort_unstable();
        blocks.dedup();
        self.blocks.check(&blocks)
    }

    /// Reads these pages from the disk. Returns false if the tree has one that is not intact.
    pub(crate) fn has_intact_pages(&self, numbers: &[u32]) -> bool {
        let mut blocks = Vec::new();
        for &number in numbers.iter().filter(|number| **number <= self.page_count) {
            match self.block(TreePosition::of_page(number)) {
                Ok(block) => blocks.push(block),
                Err(_) => return false,
            }
        }
        self.blocks.check(&blocks).is_empty()
    }

    /// Adds the blocks at and below `block` that begin at one of these pages. So an inner node is
    /// checked once, together with its first page.
    fn collect_blocks(&self, block: Block, pages: &RangeInclusive<u32>, found: &mut Vec<Block>) {
        let position = block.position;
        let begins_here = pages.contains(&position.first_page());
        if !begins_here && !position.covers(TreePosition::of_page(*pages.start())) {
            return;
        }

        let Ok(block) = self.blocks.resolve(block) else {
            found.extend(block.anchor().filter(|_| begins_here));
            return;
        };
        if begins_here {
            found.push(block);
        }

        // A lost inner node is reported once, and not again for each block below it.
        if position.level > 0
            && let Ok(node) = self.with(&block, Page::clone)
        {
            for child in position.parse_inner_node(&node, self.page_count) {
                self.collect_blocks(child, pages, found);
            }
        }
    }

    /// The slots of the whole page file in which a read has met damage.
    pub(crate) fn failed_slots(&self) -> Vec<u32> {
        lock(&self.blocks.failed_slots).iter().collect()
    }

    /// Returns true if the link to this block, or a readable one below it, is indirect.
    pub(crate) fn has_indirect_links(&self, block: Block) -> bool {
        if block.anchor().is_some() {
            return true;
        }
        if block.position.level == 0 {
            return false;
        }

        let Ok(node) = self.with(&block, Page::clone) else {
            return false;
        };
        let children = block.position.parse_inner_node(&node, self.page_count);
        children.into_iter().any(|it| self.has_indirect_links(it))
    }

    /// Looks at a block whose link is direct.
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
