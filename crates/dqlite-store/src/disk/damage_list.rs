//! The damaged blocks that wait for a repair, in bounded memory. PURE.
//!
//! The list has up to 32 MiB of blocks, and keeps 16 MiB from one round of repairs to the next.
//! Once it has forgotten a block, the node checks all pages without a pause. Its damaged databases
//! count as such until a check has found less.

use std::collections::BTreeSet;
use std::mem;

use super::link::Block;

const MAX_BLOCKS: usize = 8192;

#[derive(Default)]
pub(super) struct DamageList {
    blocks: BTreeSet<Block>,
    has_forgotten: bool,
}

impl DamageList {
    pub(super) fn insert(&mut self, block: Block) {
        self.blocks.insert(block);
        self.shorten_to(MAX_BLOCKS);
    }

    pub(super) fn remove(&mut self, block: &Block) {
        self.blocks.remove(block);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn take(&mut self) -> BTreeSet<Block> {
        mem::take(&mut self.blocks)
    }

    /// Frees half of the list. Each repair notes lasting damage again, which would otherwise keep
    /// new damage out. Returns true if any block was forgotten since the last call.
    pub(super) fn make_room(&mut self) -> bool {
        self.shorten_to(MAX_BLOCKS / 2);
        mem::take(&mut self.has_forgotten)
    }

    fn shorten_to(&mut self, length: usize) {
        while self.blocks.len() > length {
            self.blocks.pop_last();
            self.has_forgotten = true;
        }
    }
}
