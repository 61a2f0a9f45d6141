//! Finds damage in the page file, and writes damaged blocks again.
//!
//! A repair writes the same content to the same slots, so no link and no root changes. That needs
//! an intact copy, or a peer's page with the right hash. For all other damage, the repair names the
//! pages that the leader must [rewrite](crate::whole::rewrite).

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::sync::atomic::Ordering;

use super::block_requests::BlockRequest;
use crate::disk::{Block, Tree, TreePosition, page_hash};
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;
use crate::store::Store;

/// The number of pages whose slots a check reads together.
const CHECKED_PAGES: u32 = 1024;
/// Each single block costs a connection to each peer. So a search asks for no more blocks of a
/// database after this many in a row were asked for without success.
pub const MAX_MISSES: u32 = 8;

/// An inner node that cannot be reached or read, and the reason.
type Obstacle = (TreePosition, io::Error);

/// A damaged block of a database's committed state.
pub struct Damage {
    database: Vec<u8>,
    position: TreePosition,
    /// `None` for a first page that the state has lost, whatever its slots have. Also `None` for a
    /// difference with a wrong checksum, and for an inner node whose read error hides noted blocks.
    block: Option<Block>,
    /// No sweep frees the block's slots before the repair has written them.
    state: State,
    /// Why the page file, or that inner node, could not be read when the damage was taken.
    file_error: Option<String>,
    /// The number of the call of [`Store::take_damage`], from 1.
    round: u64,
}

/// The result of [`Store::repair`].
#[derive(Debug)]
pub enum Repair {
    /// The error has passed, or newer pages have replaced the block.
    Needless,
    /// The block was written again, or a peer has supplied the result of its differences.
    Done,
    /// The block can be read, but needs new slots. Rewriting its first page gives it those.
    Move,
    /// The block is lost, and all [its pages](Damage::missing_pages) must be rewritten.
    Lost(io::Error),
    /// The system reports an error for the block, which may pass.
    Unreadable(io::Error),
    /// The system reports an error for the whole file, or for the way to the block. So new slots
    /// for the block would not help.
    FileUnreadable(io::Error),
}

/// The next page that a check of all stored pages reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckPosition {
    /// The name of its database.
    pub database: Vec<u8>,
    /// The number of pages before it.
    pub checked_pages: u32,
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
            let mut checked_pages = if name == from.database {
                from.checked_pages
            } else {
                0
            };

            while checked_pages < tree.page_count() {
                if pages == 0 {
                    let next = CheckPosition {
                        database: name.to_owned(),
                        checked_pages,
                    };
                    return (damage, Some(next));
                }

                let left = tree.page_count() - checked_pages;
                let count = left.min(pages).min(CHECKED_PAGES);
                for reason in tree.check(&(checked_pages + 1..=checked_pages + count)) {
                    damage.push(in_database(name, &reason));
                }
                checked_pages += count;
                pages -= count;
            }
        }
        (damage, None)
    }

    /// Makes the first pages that reference entries could not make. After an error, the snapshot
    /// must not be stored: its root would lose a page that the log and the last root still have.
    pub(crate) fn complete_first_pages(&mut self) -> io::Result<()> {
        let lacking = self.databases().filter(|(_, it)| it.has_lost_first_page());
        let names: Vec<_> = lacking.map(|(name, _)| name.to_owned()).collect();

        for name in names {
            if let Err(reason) = self.state_mut(&name).complete_first_page() {
                let text = format!(
                    "{}; if that lasts, start the other members, or drop and restore the database",
                    in_database(&name, &reason)
                );
                return Err(io::Error::new(reason.kind(), text));
            }
        }
        Ok(())
    }

    /// Asks the peers for each page whose difference cannot be applied, until a few were asked for
    /// without success. Storing the snapshot would give those pages up.
    pub fn repair_differences(&self, mut ask_peers: impl FnMut(BlockRequest) -> Vec<Vec<u8>>) {
        for (name, state) in self.databases() {
            let mut misses = 0;
            for number in state.unresolvable_pages() {
                // The repairs run meanwhile.
                if !state.has_unresolved(number) {
                    continue;
                }

                let versions = pages_of_peers(name, TreePosition::of_page(number), &mut ask_peers);
                if versions.iter().any(|it| state.resolve_with(number, it)) {
                    misses = 0;
                } else {
                    misses += 1;
                }
                if misses == MAX_MISSES {
                    break;
                }
            }
        }
    }

    /// The slots of the page file in which a check or another read has met damage.
    pub fn failed_slots(&self) -> Vec<u32> {
        let tree = self.databases().find_map(|(_, state)| state.base());
        tree.map_or_else(Vec::new, |tree| tree.failed_slots())
    }

    /// The databases that have lost their first page or an inner node. This reads all inner nodes.
    pub fn with_lost_blocks(&self) -> BTreeSet<Vec<u8>> {
        let mut names = BTreeSet::new();
        for (name, state) in self.databases() {
            let links = state.visit_pages_not_in(&State::default(), |_, _| {});
            if state.has_lost_first_page() || links.is_err() {
                names.insert(name.to_owned());
            }
        }
        names
    }

    /// The databases whose trees have indirect links.
    pub fn with_indirect_links(&self) -> Vec<&[u8]> {
        let has_them = |state: &State| {
            state
                .base()
                .is_some_and(|it| it.has_indirect_links(it.top()))
        };
        let found = self.databases().filter(|(_, state)| has_them(state));
        found.map(|(name, _)| name).collect()
    }
}

impl Store {
    /// [`Snapshot::check`] for the committed states. It visits only the databases of this step.
    pub fn check(
        &self,
        from: &CheckPosition,
        pages: u32,
    ) -> (Vec<io::Error>, Option<CheckPosition>) {
        // The step needs one page more than it reads, to tell the next position.
        let mut states = Vec::new();
        let mut unchecked_pages = 0;
        let mut next = self.next_stored(Bound::Included(&from.database));
        while unchecked_pages <= u64::from(pages)
            && let Some((name, state)) = next
        {
            let mut stored_pages = state.base().map_or(0, |tree| tree.page_count());
            if name == from.database {
                stored_pages = stored_pages.saturating_sub(from.checked_pages);
            }
            unchecked_pages += u64::from(stored_pages);

            next = self.next_stored(Bound::Excluded(&name));
            states.push((name, state));
        }

        Snapshot::new(states).check(from, pages)
    }

    /// The damage that reads have found since the last call. Blocks that only older states need
    /// are left out.
    pub fn take_damage(&self) -> Vec<Damage> {
        let mut found = Vec::new();
        let had_mismatch = self.mismatch_alarm.load(Ordering::Relaxed);
        if !self.page_file.is_used() && !had_mismatch {
            return found;
        }

        let round = self.repair_rounds.fetch_add(1, Ordering::Relaxed) + 1;
        let noted = self.page_file.take_damaged();
        if noted.is_empty() && !had_mismatch && !self.shared.summary.has_lost_first_page() {
            return found;
        }

        let file_error = LazyCell::new(|| {
            let probed = self.page_file.is_used().then(|| self.page_file.probe());
            probed?.err().map(|reason| reason.to_string())
        });
        for (name, state) in self.snapshot().databases() {
            let damage = |position, block| Damage {
                file_error: file_error.clone(),
                database: name.to_owned(),
                position,
                block,
                state: state.clone(),
                round,
            };
            if state.has_lost_first_page() {
                found.push(damage(TreePosition::of_page(1), None));
            }
            if had_mismatch {
                for number in state.mismatched_pages() {
                    found.push(damage(TreePosition::of_page(number), None));
                }
            }

            // Copies of a database share blocks, so one block can damage several.
            let Some(tree) = state.base() else { continue };
            let (mut blocks, obstacle) = self.noted_in(tree, &noted);
            blocks.sort_unstable_by_key(|block| (block.position.first_page(), *block));
            blocks.dedup();
            found.extend(blocks.into_iter().map(|it| damage(it.position, Some(it))));

            // Without this entry, the database would count as repaired until the error passes.
            if let Some((position, reason)) = obstacle {
                found.push(Damage {
                    file_error: Some(reason.to_string()),
                    ..damage(position, None)
                });
            }
        }
        found
    }

    /// The blocks of a tree that have noted damage, and the first read error that hides any. The
    /// hidden blocks stay noted.
    fn noted_in(&self, tree: &Tree, noted: &BTreeSet<Block>) -> (Vec<Block>, Option<Obstacle>) {
        let mut blocks = Vec::new();
        let mut obstacles: Vec<Obstacle> = Vec::new();

        for block in noted.iter().filter(|it| tree.contains(it.position)) {
            // A read of a bad sector can take seconds, so the siblings do not repeat it.
            let position = block.position;
            let hides = |(node, _): &Obstacle| *node != position && node.covers(position);
            if obstacles.iter().any(hides) {
                self.page_file.note_damage(block);
                continue;
            }

            match successors(tree, block) {
                Ok(found) => blocks.extend(found),
                // The failed read has noted the lost node, whose repair covers all below it.
                Err((_, reason)) if reason.kind() == ErrorKind::InvalidData => {}
                Err(obstacle) => {
                    self.page_file.note_damage(block);
                    obstacles.push(obstacle);
                }
            }
        }
        (blocks, obstacles.into_iter().next())
    }

    /// Asks for a checkpoint, because the roots have damage that the committed states lack.
    pub fn want_checkpoint(&self) {
        self.has_outdated_root.store(true, Ordering::Relaxed);
    }

    /// Writes a block again, from a copy on this node or from the first right one of `ask_peers`.
    /// Damage that remains returns with the next [`Self::take_damage`].
    pub fn repair<I: Iterator<Item = Vec<u8>>>(
        &self,
        damage: &Damage,
        ask_peers: impl FnOnce(BlockRequest) -> I,
    ) -> Repair {
        let pages_of_peers =
            LazyCell::new(|| pages_of_peers(&damage.database, damage.position, ask_peers));
        let mut repair = self.try_repair(damage, &pages_of_peers);

        // Peers that have applied a difference no longer have its old page, but they have its
        // result. A rewrite would need a commit, and the commit may need a member that waits for
        // this very page.
        let (state, number) = (&damage.state, damage.first_page());
        if matches!(repair, Repair::Lost(_) | Repair::Unreadable(_))
            && state.has_unresolved(number)
            && pages_of_peers
                .iter()
                .any(|it| state.resolve_with(number, it))
        {
            self.want_checkpoint();
            repair = Repair::Done;
        }

        if let Some(block) = &damage.block
            && !matches!(repair, Repair::Needless | Repair::Done)
        {
            self.page_file.note_damage(block);
        }
        if matches!(repair, Repair::Unreadable(_)) {
            damage
                .state
                .count_failed_round(damage.round, damage.position);
        }
        repair
    }

    fn try_repair(
        &self,
        damage: &Damage,
        pages_of_peers: &LazyCell<Vec<Page>, impl FnOnce() -> Vec<Page>>,
    ) -> Repair {
        // The next checkpoint replaces the block. An idle node would never make one.
        if damage.missing_pages().next().is_none() {
            self.want_checkpoint();
            return Repair::Needless;
        }
        if let Some(reason) = &damage.file_error {
            return Repair::FileUnreadable(io::Error::other(reason.clone()));
        }

        let (Some(block), Some(tree)) = (&damage.block, damage.state.base()) else {
            return match damage.state.page_or_stored_first_page(damage.first_page()) {
                Ok(_) if damage.first_page() != 1 => Repair::Needless,
                Ok(page) => {
                    let page = page.expect("each database has a first page");
                    self.recover_first_page(&damage.database, &damage.state, page);
                    Repair::Done
                }
                Err(reason) => lost_or_unreadable(reason),
            };
        };
        if block.anchor().is_some() {
            return match tree.block(block.position) {
                Ok(_) => self.plan_move(damage),
                Err(reason) => lost_or_unreadable(reason),
            };
        }

        let (on_disk, Some(reason)) = self.page_file.examine(block) else {
            return Repair::Needless;
        };
        if block.link.has_only_checksum() {
            // Only an entry gives the page slots. Its commit may need a member that waits for the
            // page, so the cache serves the page until then.
            let has_checksum = |page: &&Page| block.position.checksum(page) == block.link.checksum;
            if let Some(page) = pages_of_peers.iter().find(has_checksum) {
                self.page_file.cache(block, page);
            }
        }
        if !block.link.has_slots() {
            return Repair::Lost(reason);
        }
        let has_hash = |page: &&Page| page_hash(page) == block.link.hash;
        let copy = on_disk
            .or_else(|| damage.copy_in_memory(tree, block))
            .or_else(|| pages_of_peers.iter().find(has_hash).cloned());
        let Some(copy) = copy else {
            return lost_or_unreadable(reason);
        };

        // A bad sector may take the write, and still fail each read.
        let is_written = self.page_file.rewrite(block, &copy).is_ok();
        if is_written && self.page_file.examine(block).1.is_none() {
            return Repair::Done;
        }
        if tree.read(block.position).is_ok() {
            return self.plan_move(damage);
        }
        lost_or_unreadable(reason)
    }

    fn plan_move(&self, damage: &Damage) -> Repair {
        if !damage.state.has_changed(damage.first_page()) {
            return Repair::Move;
        }

        self.want_checkpoint();
        Repair::Needless
    }
}

fn lost_or_unreadable(reason: io::Error) -> Repair {
    if reason.kind() == ErrorKind::InvalidData {
        Repair::Lost(reason)
    } else {
        Repair::Unreadable(reason)
    }
}

/// The blocks of a tree that have the damage of a noted one: that block, or the indirect links
/// that a checkpoint has put in its place.
fn successors(tree: &Tree, noted: &Block) -> Result<Vec<Block>, Obstacle> {
    let position = noted.position;
    match tree.linked_block(position) {
        Ok(block) if block == *noted => Ok(vec![block]),
        Ok(_) if position.level > 0 => {
            let mut children = tree.children(position).map_err(|it| (position, it))?;
            children.retain(|child| child.anchor().is_some());
            Ok(children)
        }
        Ok(_) => Ok(Vec::new()),
        Err(reason) => Err((position.ancestor(position.level + 1), reason)),
    }
}

impl Damage {
    /// The name of the database.
    pub fn database(&self) -> &[u8] {
        &self.database
    }

    /// The number of the first page at or below the block.
    pub fn first_page(&self) -> u32 {
        self.position.first_page()
    }

    /// The pages at or below the block for which the state needs the block, in order.
    pub fn missing_pages(&self) -> impl Iterator<Item = u32> {
        let numbers = self.position.pages(self.state.page_count());

        // A first page in memory is not rewritten for the sake of an inner node. Alone, it would
        // only change the hashes by which a member with all pages knows that they are still right.
        let is_inner_node = self.position.level > 0;
        numbers.filter(move |number| match self.block {
            None => true,
            Some(_) if *number == 1 && is_inner_node => false,
            Some(_) => self.state.needs_stored_page(*number),
        })
    }

    /// The cache may still have a lost block, and a state always has its first page.
    fn copy_in_memory(&self, tree: &Tree, block: &Block) -> Option<Page> {
        if block.position == TreePosition::of_page(1) {
            return self.state.page(1).ok()?;
        }
        tree.read(block.position).ok()
    }
}

/// The peers' versions of the block in this position. A peer may be ahead or behind.
fn pages_of_peers<I: IntoIterator<Item = Vec<u8>>>(
    database: &[u8],
    position: TreePosition,
    ask_peers: impl FnOnce(BlockRequest) -> I,
) -> Vec<Page> {
    // An inner node has the slots of this page file, so a peer's bytes are different.
    if position.level > 0 {
        return Vec::new();
    }

    let request = BlockRequest {
        database: database.to_owned(),
        level: 0,
        indexes: vec![position.index],
    };
    let mut pages = Vec::new();
    for answer in ask_peers(request) {
        if let Ok(page) = <[u8; PAGE_BYTES]>::try_from(answer) {
            pages.push(new_page(&page));
        }
    }
    pages
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = String::from_utf8_lossy(&self.database);
        write!(formatter, "{} of the database {name:?}", self.position)
    }
}

impl fmt::Debug for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
