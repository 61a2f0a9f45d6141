//! Finds damage in the page file, and writes damaged blocks again.
//!
//! A repair writes the same content to the same slots, so no link and no root changes.

use std::sync::Arc;
use std::{fmt, io};

use super::catch_up::BlockRequest;
use crate::disk::{Block, Tree, page_hash};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::pool::PAGE_BYTES;
use crate::store::Store;

/// A damaged block of a database's committed state.
pub struct Damage {
    database: Vec<u8>,
    block: Block,
    /// No sweep frees the block's slots before the repair has written them.
    _tree: Arc<Tree>,
}

/// The next page that a check of all stored pages reads.
#[derive(Clone, Debug, Default)]
pub struct CheckPosition {
    database: Vec<u8>,
    checked_pages: u32,
}

impl Snapshot {
    /// Reads up to `pages` stored pages and their inner nodes from the disk. Returns the damage,
    /// and the next position unless the check is complete.
    pub fn check(
        &self,
        from: &CheckPosition,
        mut pages: u32,
    ) -> (Vec<io::Error>, Option<CheckPosition>) {
        let mut damage = Vec::new();

        // The position is a name, so it stays valid while databases are created and dropped.
        let remaining = self
            .databases()
            .skip_while(|(name, _)| *name < &from.database[..]);
        for (name, state) in remaining {
            let Some(tree) = state.base() else { continue };
            let checked_before = if name == from.database {
                from.checked_pages
            } else {
                0
            };

            for checked_pages in checked_before..tree.page_count() {
                if pages == 0 {
                    let next = CheckPosition {
                        database: name.to_owned(),
                        checked_pages,
                    };
                    return (damage, Some(next));
                }

                pages -= 1;
                for reason in tree.check(checked_pages + 1) {
                    damage.push(in_database(name, &reason));
                }
            }
        }
        (damage, None)
    }
}

impl Store {
    /// The damage that reads have found since the last call. Blocks that only older states need
    /// are left out.
    pub fn take_damage(&self) -> Vec<Damage> {
        let blocks = self.page_file.take_damaged();
        if blocks.is_empty() {
            return Vec::new();
        }

        let snapshot = self.snapshot();
        let find = |block| Damage::find(&snapshot, block);
        blocks.into_iter().filter_map(find).collect()
    }

    /// Writes a block again, from a copy on this node or from the first right one of `ask_peers`.
    /// Returns false if there is none. The damage then returns with the next [`Self::take_damage`].
    pub fn repair<I: Iterator<Item = Vec<u8>>>(
        &self,
        damage: &Damage,
        ask_peers: impl FnOnce(BlockRequest) -> I,
    ) -> io::Result<bool> {
        let block = &damage.block;
        if let Some(copy) = self.page_file.intact_copy(block) {
            self.page_file.rewrite(block, &copy)?;
            return Ok(true);
        }

        // An inner node has the slots of this page file, so a peer's bytes are different.
        if damage.is_inner_node() {
            return Ok(false);
        }

        let request = BlockRequest {
            database: damage.database.clone(),
            level: 0,
            indexes: vec![block.position.index],
        };
        for answer in ask_peers(request) {
            // A peer may be ahead or behind, and have another version of the page.
            if let Ok(page) = <[u8; PAGE_BYTES]>::try_from(answer)
                && page_hash(&page) == block.link.hash
            {
                self.page_file.rewrite(block, &page)?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Damage {
    /// Returns true for an inner node of the page tree. No peer has a copy of it.
    pub const fn is_inner_node(&self) -> bool {
        self.block.position.level > 0
    }

    /// Finds the database that still needs a damaged block.
    fn find(snapshot: &Snapshot, block: Block) -> Option<Self> {
        for (name, state) in snapshot.databases() {
            let Some(tree) = state.base() else { continue };
            if tree.block(block.position).ok() != Some(block) {
                continue;
            }

            // A page that was written since the checkpoint is read from memory, and the next
            // checkpoint replaces its block. The first page is always in memory, so that rule
            // does not hold for it.
            let is_replaced = !block.position.is_stored_twice()
                && state.page_in_memory(block.position.first_page()).is_some();
            if !is_replaced {
                return Some(Self {
                    database: name.to_owned(),
                    block,
                    _tree: Arc::clone(tree),
                });
            }
        }
        None
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = String::from_utf8_lossy(&self.database);
        write!(
            formatter,
            "{} of the database {name:?}",
            self.block.position
        )
    }
}

impl fmt::Debug for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
