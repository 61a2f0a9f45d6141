//! Finds damage in the page file, and writes damaged blocks again.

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
    /// Reads up to `pages` stored pages and their inner nodes from the disk. Returns the damage, and the
    /// next position unless the check is complete.
    pub fn check(
        &self,
        from: &CheckPosition,
        mut pages: u32,
    ) -> (Vec<io::Error>, Option<CheckPosition>) {
        let mut damage = Vec::new();
        for (name, state) in self
            .databases()
            .skip_while(|(name, _)| *name < &from.database[..])
        {
            let Some(tree) = state.base() else { continue };
            let checked = if name == from.database {
                from.checked_pages
            } else {
                0
            };
            for checked_pages in checked..tree.page_count() {
                if pages == 0 {
                    let database = name.to_owned();
                    return (
                        damage,
                        Some(CheckPosition {
                            database,
                            checked_pages,
                        }),
                    );
                }
                pages -= 1;
                damage.extend(
                    tree.check(checked_pages + 1)
                        .iter()
                        .map(|it| in_database(name, it)),
                );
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
        let find = |block: Block| {
            snapshot.databases().find_map(|(name, state)| {
                let tree = state
                    .base()
                    .filter(|it| it.block(block.position).ok() == Some(block))?;
                let is_replaced = !block.position.is_stored_twice()
                    && state.page_in_memory(block.position.first_page()).is_some();
                (!is_replaced).then(|| Damage {
                    database: name.to_owned(),
                    block,
                    _tree: Arc::clone(tree),
                })
            })
        };
        blocks.into_iter().filter_map(find).collect()
    }

    /// Writes a block again, from a copy on this node or from the first right one of `ask_peers`.
    /// Returns false if there is none. The damage then returns with the next [`Self::take_damage`].
    pub fn repair<I: Iterator<Item = Vec<u8>>>(
        &self,
        damage: &Damage,
        ask_peers: impl FnOnce(BlockRequest) -> I,
    ) -> io::Result<bool> {
        let Damage {
            database, block, ..
        } = damage;
        if let Some(copy) = self.page_file.intact_copy(block) {
            return self.page_file.rewrite(block, &copy).map(|()| true);
        }
        if damage.is_inner_node() {
            return Ok(false);
        }
        let answers = ask_peers(BlockRequest {
            database: database.clone(),
            level: 0,
            indexes: vec![block.position.index],
        });
        let mut pages = answers.flat_map(<[u8; PAGE_BYTES]>::try_from);
        match pages.find(|page| page_hash(page) == block.link.hash) {
            Some(page) => self.page_file.rewrite(block, &page).map(|()| true),
            None => Ok(false),
        }
    }
}

impl Damage {
    /// Returns true for an inner node. Only this node has a copy of it.
    pub const fn is_inner_node(&self) -> bool {
        self.block.position.level > 0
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
