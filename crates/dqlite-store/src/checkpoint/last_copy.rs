//! Searches this member's own data for the blocks that its leader has lost.
//!
//! The leader's snapshot replaces the member's states and its log, which may have the last good
//! copy of such a block. A member that has just started has applied nothing of its log. So the
//! search looks at the committed states, and at the state after each entry on the disk. It looks
//! at all databases, because a page keeps its number in a draft and in a copy.
//!
//! The last state of the log would not be enough. The last entry may never have been committed, and
//! a lost inner node has the hash that its pages had at some checkpoint of the leader.
//!
//! | the link to the lost block | a state has the block, if it has |
//! | --- | --- |
//! | to a page | that checksum in that page |
//! | to an inner node | that hash of the pages below |
//! | indirect | the anchor's hash of the pages below the anchor |
//! | unknown | nothing can tell |
//!
//! Only in the first case does a failed search prove that the member has nothing to lose. If one of
//! 128 pages has changed since, the hash differs, although the member has the other 127.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, ErrorKind};

use crate::disk::{Block, Link, TreePosition, hash_of_hashes};
use crate::state::State;

/// A search for the lost blocks of one database.
pub(super) struct Search {
    /// The blocks that are not found yet, by the position whose content would prove them.
    wanted: BTreeMap<TreePosition, Vec<Block>>,
    found: Vec<(Block, State)>,
    databases: BTreeMap<Vec<u8>, Hashes>,
    /// The first error of the system. It may hide a copy, and it may pass.
    read_error: Option<io::Error>,
}

/// The result of a [`Search`].
pub(super) struct Findings {
    /// Each block with a state that has its pages.
    pub(super) found: Vec<(Block, State)>,
    pub(super) lost: Vec<Block>,
    /// The member's last state of the database, if that may have pages of a block that stays lost.
    pub(super) possible_copy: Option<State>,
    pub(super) read_error: Option<io::Error>,
}

/// The last visited state of a database, and those of its hashes that were needed so far. So an
/// entry costs only the hashes of its own pages, and of the inner nodes above those.
struct Hashes {
    state: State,
    known: HashMap<TreePosition, u128>,
    /// A read of a bad sector can take seconds, so not each entry repeats it.
    unreadable_pages: BTreeSet<u32>,
}

impl Search {
    pub(super) fn new(lost: Vec<Block>) -> Self {
        let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for block in lost {
            let proof = block.anchor().unwrap_or(block);
            wanted.entry(proof.position).or_default().push(block);
        }

        Self {
            wanted,
            found: Vec::new(),
            databases: BTreeMap::new(),
            read_error: None,
        }
    }

    pub(super) fn has_found_all(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Looks at the next state of a database.
    pub(super) fn visit(&mut self, name: &[u8], state: &State) {
        if self.has_found_all() {
            return;
        }

        // Only the positions above a changed page can give another answer than before.
        let mut hashes = self.databases.remove(name);
        let changed = hashes.as_mut().and_then(|it| it.advance_to(state));
        let (mut hashes, positions) = match (hashes, changed) {
            (Some(hashes), Some(changed)) => (hashes, changed),
            _ => (Hashes::of(state), self.wanted.keys().copied().collect()),
        };

        for position in positions {
            let mut blocks = self.wanted.remove(&position).unwrap_or_default();
            blocks.retain(|block| !self.find_in(&mut hashes, block));
            if !blocks.is_empty() {
                self.wanted.insert(position, blocks);
            }
        }
        self.databases.insert(name.to_owned(), hashes);
    }

    pub(super) fn note_error(&mut self, reason: io::Error) {
        if reason.kind() != ErrorKind::InvalidData {
            self.read_error.get_or_insert(reason);
        }
    }

    /// `database` is the name under which the leader has lost the blocks.
    pub(super) fn finish(mut self, database: &[u8]) -> Findings {
        let lost: Vec<Block> = self.wanted.values().flatten().copied().collect();

        let last_state = self.databases.remove(database).map(|hashes| hashes.state);
        let possible_copy = last_state.filter(|state| {
            let mut unrefuted = lost.iter().filter(|block| !is_known_page(block));
            unrefuted.any(|block| self.has_any_page(state, block.position))
        });

        Findings {
            found: self.found,
            lost,
            possible_copy,
            read_error: self.read_error,
        }
    }

    /// Returns true if the present state of these hashes has the block.
    fn find_in(&mut self, hashes: &mut Hashes, block: &Block) -> bool {
        match hashes.has_block(block) {
            Ok(true) => {
                self.found.push((*block, hashes.state.clone()));
                true
            }
            Ok(false) => false,
            Err(reason) => {
                self.note_error(reason);
                false
            }
        }
    }

    /// Returns true if a page at or below this position can be read.
    fn has_any_page(&mut self, state: &State, position: TreePosition) -> bool {
        for number in position.pages(state.page_count()) {
            // Each state has its first page in memory, even if all pages beside it are lost.
            if number == 1 && position.level > 0 {
                continue;
            }

            match state.page(number) {
                Ok(_) => return true,
                Err(reason) if reason.kind() == ErrorKind::InvalidData => {}
                Err(reason) => {
                    self.note_error(reason);
                    return false;
                }
            }
        }
        false
    }
}

impl Hashes {
    fn of(state: &State) -> Self {
        Self {
            state: state.clone(),
            known: HashMap::new(),
            unreadable_pages: BTreeSet::new(),
        }
    }

    /// Moves to a later state. Returns the positions at and above the changed pages; `None` if the
    /// state does not follow from the former one.
    fn advance_to(&mut self, state: &State) -> Option<BTreeSet<TreePosition>> {
        let mut changed = BTreeSet::new();
        for number in state.changed_since(&self.state)? {
            changed.extend(TreePosition::of_page(number).with_ancestors());
            if state.page_in_memory(number).is_some() {
                self.unreadable_pages.remove(&number);
            }
        }

        for position in &changed {
            self.known.remove(position);
        }
        self.state = state.clone();
        Some(changed)
    }

    fn has_block(&mut self, block: &Block) -> io::Result<bool> {
        if let Some(anchor) = block.anchor() {
            let hash = self.hash(anchor.position)?;
            return Ok(hash.is_some_and(|hash| anchor.is_anchor_with(hash)));
        }
        if block.position.level > 0 {
            return Ok(self.hash(block.position)? == Some(block.link.hash));
        }

        // The page is read only if its checksum is right. Another state may have an intact copy.
        let number = block.position.first_page();
        if !is_known_page(block) || self.state.checksum(number)? != Some(block.link.checksum) {
            return Ok(false);
        }
        Ok(self.state.page(number)?.is_some())
    }

    /// The hash that a tree of the state would have in this position; `None` if the state ends
    /// before the position, or an earlier call could not read one of its pages.
    fn hash(&mut self, position: TreePosition) -> io::Result<Option<u128>> {
        if let Some(hash) = self.known.get(&position) {
            return Ok(Some(*hash));
        }
        if position.level == 0 {
            return self.page_hash(position);
        }

        let mut children = Vec::new();
        for child in position.children(self.state.page_count()) {
            let Some(hash) = self.hash(child)? else {
                return Ok(None);
            };
            children.push(hash);
        }
        if children.is_empty() {
            return Ok(None);
        }

        let hash = hash_of_hashes(children.into_iter());
        self.known.insert(position, hash);
        Ok(Some(hash))
    }

    fn page_hash(&mut self, position: TreePosition) -> io::Result<Option<u128>> {
        let number = position.first_page();
        if self.unreadable_pages.contains(&number) {
            return Ok(None);
        }

        let hash = self.state.hash(number).inspect_err(|_| {
            self.unreadable_pages.insert(number);
        })?;

        // A stored page has its hash in its link, and a large database has millions of those.
        if let Some(hash) = hash
            && self.state.has_changed(number)
        {
            self.known.insert(position, hash);
        }
        Ok(hash)
    }
}

/// Returns true if the link has the checksum of one page.
fn is_known_page(block: &Block) -> bool {
    block.position.level == 0 && block.anchor().is_none() && block.link != Link::UNKNOWN
}
