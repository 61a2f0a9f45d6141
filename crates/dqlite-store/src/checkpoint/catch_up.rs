//! Builds the checkpoint of another node from this node's own pages and those that differ.
//!
//! The member compares hashes from the top of each tree, and fetches only the blocks that differ.
//! It stores the result beside its own data. After a failure, the next attempt begins with the
//! pages that have arrived.
//!
//! Nothing here changes the member's committed states. Raft installs the result as any other
//! snapshot, so a crash before that only leaves garbage in the page file. The root and the blocks
//! come from the network: whatever is wrong with them is an error, and never an assertion.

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
        let level = request.level;

        let mut bytes = Vec::with_capacity(request.indexes.len() * PAGE_BYTES);
        for &index in &request.indexes {
            let read = match state.base() {
                // The largest index wraps to page 0, which no state has.
                _ if level == 0 => state.page(index.wrapping_add(1)),
                Some(base) if level <= base.top().position.level => {
                    base.read(TreePosition { level, index }).map(Some)
                }
                _ => Ok(None),
            };

            let found = read.map_err(|reason| in_database(&request.database, &reason))?;
            let block = found.ok_or_else(lacking)?;
            bytes.extend_from_slice(block.as_slice());
        }
        Ok(bytes)
    }
}

impl Store {
    /// Returns the stored snapshot that equals the one with this root on another node.
    pub fn catch_up(&self, mut root: &[u8], fetch: FetchBlocks<'_>) -> io::Result<Snapshot> {
        let root = Root::read(&mut root)?;

        // Any snapshot will do as the beginning, also one for an older root, because all is
        // compared by its hashes. The closer it is, the less is fetched.
        let earlier_attempt = lock(&self.partial_copy).take();
        let mut attempt = CatchUp {
            store: self,
            snapshot: earlier_attempt.unwrap_or_else(|| self.snapshot()),
            fetch,
            wanted: Vec::new(),
            unstored_bytes: 0,
        };

        if let Err(reason) = attempt.run(&root) {
            *lock(&self.partial_copy) = Some(attempt.snapshot.clone());
            return Err(reason);
        }
        Ok(attempt.snapshot)
    }
}

/// One attempt to catch up.
struct CatchUp<'a, 'f> {
    store: &'a Store,
    /// Begins with this node's pages, and ends with those of the other node.
    snapshot: Snapshot,
    fetch: FetchBlocks<'f>,
    /// The pages for the next request, in order.
    wanted: Vec<Block>,
    /// The fetched pages that are only in memory.
    unstored_bytes: u64,
}

impl CatchUp<'_, '_> {
    fn run(&mut self, root: &Root) -> io::Result<()> {
        // Each state begins a new lineage. Otherwise its versions would pass for those of commits.
        let mut states = Vec::new();
        for database in &root.databases {
            let own = self.snapshot.state(&database.name).map(State::fork);
            states.push((database.name.clone(), own.unwrap_or_default()));
        }
        self.snapshot = Snapshot::new(states);

        // Only trees have hashes, so the own pages are stored before they are compared.
        self.store.write_pages(&mut self.snapshot)?;

        for database in &root.databases {
            self.copy_database(database)
                .map_err(|reason| in_database(&database.name, &reason))?;
        }
        self.store.write_pages(&mut self.snapshot)?;

        // The writer has computed each hash from the pages themselves. So an equal hash of the top
        // proves all pages, both the fetched ones and the kept ones.
        for (database, (name, state)) in root.databases.iter().zip(self.snapshot.databases()) {
            let has_same_top = state.base().is_some_and(|tree| {
                tree.page_count() == database.page_count
                    && tree.top().link.hash == database.top.hash
            });
            if !has_same_top || !header::has_our_page_size(state.first_page()) {
                return Err(in_database(name, &"the fetched pages have a wrong hash"));
            }
        }
        Ok(())
    }

    fn copy_database(&mut self, database: &RootEntry) -> io::Result<()> {
        // The comparison keeps this tree, although the state gets new ones as pages arrive.
        let state = self.snapshot.state_mut(&database.name);
        let own = state.base().cloned();
        if state.page_count() > database.page_count {
            *state = state.with([].into_iter(), database.page_count);
        }

        // The comparison begins above the top, so that the top is compared as any other child.
        let top = Block {
            position: TreePosition::top(database.page_count),
            link: database.top,
        };
        let above_top = top.position.ancestor(top.position.level + 1);
        self.compare(database, own.as_ref(), above_top, vec![top])?;

        // The last request is not full.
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
        let ours = match own {
            Some(own) => own.children(node)?,
            None => Vec::new(),
        };
        let mut differing = Vec::new();
        for (nth, block) in theirs.into_iter().enumerate() {
            let has_same = ours
                .get(nth)
                .is_some_and(|our| our.link.hash == block.link.hash);
            if !has_same {
                differing.push(block);
            }
        }

        // The pages below several inner nodes share a request.
        if node.level == 1 {
            if self.wanted.len() + differing.len() > MAX_REQUESTED_BLOCKS {
                self.fetch_pages(database)?;
            }
            self.wanted.extend(differing);
            return Ok(());
        }

        let fetched = self.fetch_blocks(database, &differing)?;
        for (block, bytes) in differing.iter().zip(fetched) {
            let children = block.position.parse_inner_node(&bytes, database.page_count);
            self.compare(database, own, block.position, children)?;
        }
        Ok(())
    }

    /// Fetches the wanted pages, and adds them to the state of the database.
    fn fetch_pages(&mut self, database: &RootEntry) -> io::Result<()> {
        let wanted = mem::take(&mut self.wanted);
        let Some(last) = wanted.last() else {
            return Ok(());
        };
        let pages = self.fetch_blocks(database, &wanted)?;

        // The state grows only as far as pages have arrived. With its final size at once, it would
        // be filled with zeros, and the next step would write those to the page file.
        let state = self.snapshot.state_mut(&database.name);
        let page_count = state.page_count().max(last.position.first_page());
        let numbers = wanted.iter().map(|block| block.position.first_page());
        *state = state.with(numbers.zip(pages), page_count);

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
        let request = BlockRequest {
            database: database.name.clone(),
            level: first.position.level,
            indexes: blocks.iter().map(|block| block.position.index).collect(),
        };
        let answer = (self.fetch)(&request)?;

        // A block that the answer lacks counts as a wrong one.
        let (received, _) = answer.as_chunks();
        let mut checked = Vec::with_capacity(blocks.len());
        for (nth, Block { position, link }) in blocks.iter().enumerate() {
            match received.get(nth) {
                Some(bytes) if position.checksum(bytes) == link.checksum => {
                    checked.push(new_page(bytes));
                }
                _ => {
                    let reason = format!("{position} has arrived with a wrong checksum");
                    return Err(io::Error::other(reason));
                }
            }
        }
        Ok(checked)
    }
}
