//! Builds the checkpoint of another node from this node's own pages and those that differ.
//!
//! The member compares hashes from the top of each tree, and fetches only the blocks that differ.
//! It stores the result beside its own data. After a failure, the next attempt begins with the
//! pages that have arrived.

use std::io;
use std::mem;
use std::sync::Arc;

use super::STEP_BYTES;
use crate::disk::{Block, Root, RootEntry, Tree, TreePosition};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;
use crate::store::Store;
use crate::sync::lock;

/// The most blocks in one request.
pub const MAX_REQUESTED_BLOCKS: usize = 256;

/// Some blocks of one level of a database's tree. Level 0 has the pages, from index 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRequest {
    /// The name of the database.
    pub database: Vec<u8>,
    /// The level of all blocks.
    pub level: u8,
    /// The index of each block in its level.
    pub indexes: Vec<u32>,
}

/// Asks another node for the result of [`Snapshot::read_blocks`].
pub type FetchBlocks<'a> = &'a mut dyn FnMut(&BlockRequest) -> io::Result<Vec<u8>>;

impl Snapshot {
    /// The requested blocks, one after the other. Only a stored snapshot has inner nodes.
    pub fn read_blocks(&self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        let lacking = || io::Error::other("no such block");
        let state = self.state(&request.database).ok_or_else(lacking)?;
        let mut bytes = Vec::with_capacity(request.indexes.len() * PAGE_BYTES);
        for &index in &request.indexes {
            let block = match (request.level, state.base()) {
                (0, _) => state.page(index.wrapping_add(1)),
                (level, Some(base)) if level <= base.top().position.level => {
                    base.read(TreePosition { level, index }).map(Some)
                }
                _ => Ok(None),
            };
            let block = block.map_err(|reason| in_database(&request.database, &reason))?;
            bytes.extend_from_slice(block.ok_or_else(lacking)?.as_slice());
        }
        Ok(bytes)
    }
}

impl Store {
    /// Returns the stored snapshot that equals the one with this root on another node.
    pub fn catch_up(&self, mut root: &[u8], fetch: FetchBlocks<'_>) -> io::Result<Snapshot> {
        let root = Root::read(&mut root)?;
        let earlier = lock(&self.partial_copy).take();
        let mut copy = CatchUp {
            store: self,
            snapshot: earlier.unwrap_or_else(|| self.snapshot()),
            fetch,
            wanted: Vec::new(),
            unstored_bytes: 0,
        };
        let copied = copy.run(&root);
        if copied.is_err() {
            *lock(&self.partial_copy) = Some(copy.snapshot.clone());
        }
        copied.map(|()| copy.snapshot)
    }
}

struct CatchUp<'a, 'f> {
    store: &'a Store,
    snapshot: Snapshot,
    fetch: FetchBlocks<'f>,
    /// The pages for the next request, in order.
    wanted: Vec<Block>,
    unstored_bytes: u64,
}

impl CatchUp<'_, '_> {
    fn run(&mut self, root: &Root) -> io::Result<()> {
        let own = |it: &RootEntry| {
            let state = self.snapshot.state(&it.name).map(State::fork);
            (it.name.clone(), state.unwrap_or_default())
        };
        self.snapshot = Snapshot::new(root.databases.iter().map(own).collect::<Vec<_>>());
        self.store.write_pages(&mut self.snapshot)?;
        for database in &root.databases {
            let copied = self.copy_database(database);
            copied.map_err(|reason| in_database(&database.name, &reason))?;
        }
        self.store.write_pages(&mut self.snapshot)?;
        for (database, (name, state)) in root.databases.iter().zip(self.snapshot.databases()) {
            let top = state.base().map(|it| (it.page_count(), it.top().link.hash));
            if top != Some((database.page_count, database.top.hash))
                || !header::has_our_page_size(state.first_page())
            {
                return Err(in_database(name, &"the fetched pages have a wrong hash"));
            }
        }
        Ok(())
    }

    fn copy_database(&mut self, database: &RootEntry) -> io::Result<()> {
        let state = self.snapshot.state_mut(&database.name);
        let own = state.base().cloned();
        if state.page_count() > database.page_count {
            *state = state.with([].into_iter(), database.page_count);
        }
        let (position, link) = (TreePosition::top(database.page_count), database.top);
        let above_top = position.ancestor(position.level + 1);
        self.compare(
            database,
            own.as_ref(),
            above_top,
            vec![Block { position, link }],
        )?;
        self.fetch_pages(database)
    }

    /// Fetches what differs below `inner node`, whose children on the other node are `theirs`.
    fn compare(
        &mut self,
        database: &RootEntry,
        own: Option<&Arc<Tree>>,
        node: TreePosition,
        theirs: Vec<Block>,
    ) -> io::Result<()> {
        let ours = own.map_or(Ok(Vec::new()), |own| own.children(node))?;
        let mut ours = ours.iter().map(|block| block.link.hash);
        let differing: Vec<_> = theirs
            .into_iter()
            .filter(|it| ours.next() != Some(it.link.hash))
            .collect();
        if node.level == 1 {
            if self.wanted.len() + differing.len() > MAX_REQUESTED_BLOCKS {
                self.fetch_pages(database)?;
            }
            self.wanted.extend(differing);
            return Ok(());
        }
        for (block, bytes) in differing
            .iter()
            .zip(self.fetch_blocks(database, &differing)?)
        {
            let children = block.position.parse_inner_node(&bytes, database.page_count);
            self.compare(database, own, block.position, children)?;
        }
        Ok(())
    }

    fn fetch_pages(&mut self, database: &RootEntry) -> io::Result<()> {
        let wanted = mem::take(&mut self.wanted);
        let Some(last) = wanted.last() else {
            return Ok(());
        };
        let pages = self.fetch_blocks(database, &wanted)?;
        let numbers = wanted.iter().map(|block| block.position.first_page());
        let state = self.snapshot.state_mut(&database.name);
        *state = state.with(
            numbers.zip(pages),
            state.page_count().max(last.position.first_page()),
        );
        self.unstored_bytes += (wanted.len() * PAGE_BYTES) as u64;
        if self.unstored_bytes >= STEP_BYTES {
            self.unstored_bytes = 0;
            self.store.write_pages(&mut self.snapshot)?;
        }
        Ok(())
    }

    /// Compares the checksums. The hashes are compared at the end, through the top of the tree.
    fn fetch_blocks(&mut self, database: &RootEntry, blocks: &[Block]) -> io::Result<Vec<Page>> {
        let Some(first) = blocks.first() else {
            return Ok(Vec::new());
        };
        let bytes = (self.fetch)(&BlockRequest {
            database: database.name.clone(),
            level: first.position.level,
            indexes: blocks.iter().map(|block| block.position.index).collect(),
        })?;
        let mut received = bytes.as_chunks().0.iter();
        let check = |Block { position, link }: &Block| {
            let bytes = received
                .next()
                .filter(|it| position.checksum(it) == link.checksum);
            let wrong =
                || io::Error::other(format!("{position} has arrived with a wrong checksum"));
            bytes.map(new_page).ok_or_else(wrong)
        };
        blocks.iter().map(check).collect()
    }
}
