//! Builds the checkpoint of another node from this node's own pages and those that differ.
//!
//! The member compares hashes from the top of each tree, and fetches only the blocks that differ.
//! It stores the result beside its own data. After a failure, the next attempt begins with the
//! pages that have arrived.
//!
//! Nothing here changes the member's committed states. Raft installs the result as any other
//! snapshot, so a crash before that only leaves garbage in the page file. The root and the blocks
//! come from the network: whatever is wrong with them is an error, and never an assertion.
//!
//! A leader can have lost blocks that no peer could mend. The member then takes those blocks as
//! lost, too. Otherwise damage in one database would keep it from all, and from the majority.

use std::io;
use std::mem;
use std::sync::Arc;

use dqlite_log::is_lack_of_space;

use super::STEP_BYTES;
use crate::disk::{Block, Root, RootEntry, Tree, TreePosition};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;
use crate::store::{FIRST_DRAFT, Store};
use crate::sync::lock;

/// The most blocks in one request.
pub const MAX_REQUESTED_BLOCKS: usize = 256;

/// Takes the place of a lost block in an answer. Earlier versions find a wrong checksum.
pub(crate) const LOST_MARK: [u8; PAGE_BYTES] = [0xf1; PAGE_BYTES];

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
        self.read_blocks_with(request, Err)
    }

    /// The same, with a mark in place of each block that cannot be read.
    pub fn read_blocks_or_marks(&self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        self.read_blocks_with(request, |_| Ok(Some(new_page(&LOST_MARK))))
    }

    fn read_blocks_with(
        &self,
        request: &BlockRequest,
        on_damage: fn(io::Error) -> io::Result<Option<Page>>,
    ) -> io::Result<Vec<u8>> {
        let lacking = || io::Error::other("no such block");
        let state = self.state(&request.database).ok_or_else(lacking)?;
        let level = request.level;

        let mut bytes = Vec::with_capacity(request.indexes.len() * PAGE_BYTES);
        for &index in &request.indexes {
            let read = match state.base() {
                // The largest index wraps to page 0, which no state has.
                _ if level == 0 => state.page_or_stored_first_page(index.wrapping_add(1)),
                Some(base) if level <= base.top().position.level => {
                    base.read(TreePosition { level, index }).map(Some)
                }
                _ => Ok(None),
            };

            let found =
                read.or_else(|reason| on_damage(in_database(&request.database, &reason)))?;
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
            committed: self.snapshot(),
            snapshot: earlier_attempt.unwrap_or_else(|| self.snapshot()),
            fetch,
            wanted: Vec::new(),
            unstored_bytes: 0,
            lost: Vec::new(),
            is_provable: true,
        };

        if let Err(reason) = attempt.run(&root) {
            // Pages that have filled the disk would leave no room for the node's own log.
            if !is_lack_of_space(&reason) {
                *lock(&self.partial_copy) = Some(attempt.snapshot.clone());
            }
            return Err(reason);
        }
        Ok(attempt.snapshot)
    }
}

/// One attempt to catch up.
struct CatchUp<'a, 'f> {
    store: &'a Store,
    /// This node's states when the attempt began.
    committed: Snapshot,
    /// Begins with this node's pages, and ends with those of the other node.
    snapshot: Snapshot,
    fetch: FetchBlocks<'f>,
    /// The pages for the next request, in order.
    wanted: Vec<Block>,
    /// The fetched pages that are only in memory.
    unstored_bytes: u64,
    /// The blocks of the present database that the other node has lost.
    lost: Vec<Block>,
    /// False if the other node has an indirect link to a kept or fetched block of the present
    /// database. Such a link has neither the checksum nor the hash of the block.
    is_provable: bool,
}

impl CatchUp<'_, '_> {
    fn run(&mut self, root: &Root) -> io::Result<()> {
        // Each state begins a new lineage. Otherwise its versions would pass for those of commits.
        let mut states = Vec::new();
        let mut added_bytes = 0;
        for database in &root.databases {
            let own = self.closest_state(database).map(State::fork);
            let own = own.unwrap_or_default();
            let added_pages = database.page_count.saturating_sub(own.page_count());
            added_bytes += u64::from(added_pages) * PAGE_BYTES as u64;
            states.push((database.name.clone(), own));
        }
        self.snapshot = Snapshot::new(states);
        self.store.check_page_file_room(added_bytes)?;

        // Only trees have hashes, so the own pages are stored before they are compared.
        self.store.write_pages(&mut self.snapshot)?;

        let mut provable = Vec::new();
        for database in &root.databases {
            self.copy_database(database)
                .map_err(|reason| in_database(&database.name, &reason))?;
            provable.push(mem::replace(&mut self.is_provable, true));
        }
        self.store.write_pages(&mut self.snapshot)?;

        // The writer has computed each hash from the pages themselves. So an equal hash of the top
        // proves all pages, both the fetched ones and the kept ones.
        let copies = root.databases.iter().zip(self.snapshot.databases());
        for ((database, (name, state)), is_provable) in copies.zip(provable) {
            let has_same_top = state.base().is_some_and(|tree| {
                tree.page_count() == database.page_count
                    && (tree.top().link.hash == database.top.hash || !is_provable)
            });
            if !has_same_top || !header::has_our_page_size(state.first_page()) {
                let reason = io::Error::other("the fetched pages have a wrong hash");
                return Err(in_database(name, &reason));
            }
        }
        Ok(())
    }

    /// The own state that probably shares the most pages with a database of the other node.
    ///
    /// A member that has missed only the last entry of a restore or a copy has all pages already,
    /// under another name.
    fn closest_state(&self, database: &RootEntry) -> Option<&State> {
        let has_same_size = |state: &&State| state.page_count() == database.page_count;
        let staged = self.snapshot.state(FIRST_DRAFT).filter(has_same_size);
        let original = || {
            let mut states = self.snapshot.databases().map(|(_, state)| state);
            states.find(has_same_size)
        };
        staged
            .or_else(|| self.snapshot.state(&database.name))
            .or_else(original)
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
        self.fetch_pages(database)?;
        self.store_lost_blocks(database)
    }

    /// Gives the database a tree in which the lost blocks have no slots.
    fn store_lost_blocks(&mut self, database: &RootEntry) -> io::Result<()> {
        let lost = mem::take(&mut self.lost);
        if lost.is_empty() {
            return Ok(());
        }

        // Only the first page of a database stays in memory after the write.
        let state = self.snapshot.state_mut(&database.name);
        let mut numbers: Vec<u32> = lost.iter().map(|it| it.position.first_page()).collect();
        numbers.sort_unstable();
        let stand_ins = numbers.into_iter().map(|number| (number, header::lost()));
        let changed = state.with(stand_ins, database.page_count);

        let mut update = changed.update().expect("the state has changed");
        update.lost = &lost;
        let tree = self.store.page_file.write(&[update])?.pop();
        *state = changed.stored_as(tree);
        Ok(())
    }

    /// Fetches what differs below `inner node`, whose children on the other node are `theirs`.
    fn compare(
        &mut self,
        database: &RootEntry,
        own: Option<&Arc<Tree>>,
        node: TreePosition,
        theirs: Vec<Block>,
    ) -> io::Result<()> {
        // Below an own inner node that cannot be read, all is fetched.
        let ours = own.and_then(|own| own.children(node).ok());
        let ours = ours.unwrap_or_default();
        let mut differing = Vec::new();
        for (nth, block) in theirs.into_iter().enumerate() {
            let has_same = ours
                .get(nth)
                .is_some_and(|our| our.link.hash == block.link.hash);
            if has_same {
                continue;
            }

            // The other node may have lost what this one still has: the content of the holder.
            let ours = ours.get(nth);
            if ours.is_some_and(|our| self.is_same_as_in_holder(database, own, &block, our)) {
                self.is_provable = false;
            } else {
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

        for (block, bytes) in self.fetch_blocks(database, &differing)? {
            let children = block.position.parse_inner_node(&bytes, database.page_count);
            self.compare(database, own, block.position, children)?;
        }
        Ok(())
    }

    /// Returns true if `theirs` has an indirect link, and `our` block is the one behind that link.
    ///
    /// That is known if a tree of this node has the holder's content. The last checkpoint often
    /// does, where the newer `own` tree has a changed page beside the block.
    fn is_same_as_in_holder(
        &self,
        database: &RootEntry,
        own: Option<&Arc<Tree>>,
        theirs: &Block,
        our: &Block,
    ) -> bool {
        let Some(holder) = theirs.holder() else {
            return false;
        };

        let checkpoint = self.committed.state(&database.name).and_then(State::base);
        [own, checkpoint].into_iter().flatten().any(|tree| {
            let has_holder = tree
                .block(holder.position)
                .is_ok_and(|it| it.equals_holder(&holder));
            has_holder
                && tree
                    .block(our.position)
                    .is_ok_and(|it| it.link.hash == our.link.hash)
        })
    }

    /// Fetches the wanted pages, and adds them to the state of the database.
    fn fetch_pages(&mut self, database: &RootEntry) -> io::Result<()> {
        let wanted = mem::take(&mut self.wanted);
        let fetched = self.fetch_blocks(database, &wanted)?;
        let Some((last, _)) = fetched.last() else {
            return Ok(());
        };

        // The state grows only as far as pages have arrived. With its final size at once, it would
        // be filled with zeros, and the next step would write those to the page file.
        let state = self.snapshot.state_mut(&database.name);
        let page_count = state.page_count().max(last.position.first_page());
        let pages = fetched.into_iter();
        let pages = pages.map(|(block, page)| (block.position.first_page(), page));
        *state = state.with(pages, page_count);

        self.unstored_bytes += (wanted.len() * PAGE_BYTES) as u64;
        if self.unstored_bytes >= STEP_BYTES {
            self.unstored_bytes = 0;
            self.store.write_pages(&mut self.snapshot)?;
        }
        Ok(())
    }

    /// Compares the checksums. The hashes are compared at the end, through the top of the tree.
    ///
    /// The result lacks the blocks that the other node has lost.
    fn fetch_blocks(
        &mut self,
        database: &RootEntry,
        blocks: &[Block],
    ) -> io::Result<Vec<(Block, Page)>> {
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
        for (nth, &block) in blocks.iter().enumerate() {
            let Block { position, link } = block;
            match received.get(nth) {
                Some(bytes) if position.checksum(bytes) == link.checksum => {
                    checked.push((block, new_page(bytes)));
                }
                Some(bytes) if *bytes == LOST_MARK => self.lost.push(block),
                Some(bytes) if block.holder().is_some() => {
                    self.is_provable = false;
                    checked.push((block, new_page(bytes)));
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
