//! The free slots of the page file. PURE.
//!
//! Only memory knows them, so after a start the file grows until the first sweep. Free slots that
//! the next checkpoints will not need become *holes*, which take no space.
//!
//! Each slot below the end is in one of three states:
//!
//! ```text
//! allocated ── release ──► free ── release, add_holes ──► hole
//!     ▲─────── allocate ────┘                              │
//!     ▲─────── allocate ───────────────────────────────────┘
//! ```
//!
//! Where the file system makes no holes, the slots stay free, and still count as room.

use std::io;
use std::ops::Range;

use crate::invariant::invariant;

/// A sweep is due when this part of the used slots was written, so its cost follows the changes.
const BUDGET_PARTS: u32 = 8;
const MIN_BUDGET_SLOTS: u32 = 1024;
/// A run of this many free slots becomes a hole once the reserve has the budget, or as many slots.
const LONG_RUN_SLOTS: u32 = 256;
const MAX_RESERVE_SLOTS: u32 = 16 << 10;

/// The least distance in slots between the two copies of a block, so that one bad stretch of the
/// disk spares one of them.
const COPY_DISTANCE_SLOTS: u32 = 64;

/// A set of slots, with one bit for each.
#[derive(Clone, Default)]
pub(super) struct Slots {
    words: Vec<u64>,
    /// No word before this one has a slot.
    first_word: usize,
}

/// The state of each slot. A slot below the end that is in neither set is allocated.
pub(super) struct Space {
    /// The free slots outside holes.
    free: Slots,
    holes: Slots,
    /// No slot from this one on has a block.
    end: u32,
}

/// How many slots may be written between two sweeps of a file with this many used slots.
pub(super) fn sweep_budget(used: u32) -> u32 {
    MIN_BUDGET_SLOTS.max(used / BUDGET_PARTS)
}

/// The index of a slot's word, and its bit in that word.
const fn locate(slot: u32) -> (usize, u64) {
    (slot as usize / 64, 1 << (slot % 64))
}

impl Slots {
    pub(super) fn contains(&self, slot: u32) -> bool {
        let (index, bit) = locate(slot);
        self.word(index) & bit != 0
    }

    /// Returns true if the set had the slot.
    pub(super) fn remove(&mut self, slot: u32) -> bool {
        if !self.contains(slot) {
            return false;
        }

        let (index, bit) = locate(slot);
        self.words[index] &= !bit;
        true
    }

    pub(super) fn count(&self) -> u32 {
        self.words.iter().map(|word| word.count_ones()).sum()
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|slot| self.insert(slot));
    }

    pub(super) fn remove_all(&mut self, other: &Self) {
        for (word, other) in self.words.iter_mut().zip(&other.words) {
            *word &= !other;
        }
    }

    pub(super) fn insert(&mut self, slot: u32) {
        let (index, bit) = locate(slot);
        if index >= self.words.len() {
            self.words.resize(index + 1, 0);
        }

        self.words[index] |= bit;
        self.first_word = self.first_word.min(index);
    }

    /// Removes the lowest slot.
    fn pop_first(&mut self) -> Option<u32> {
        while self.words.get(self.first_word) == Some(&0) {
            self.first_word += 1;
        }
        let word = self.words.get(self.first_word)?;

        let slot = u32::try_from(self.first_word * 64).expect("a slot") + word.trailing_zeros();
        self.remove(slot);
        Some(slot)
    }

    /// Removes the lowest slot that is not among the `excluded` ones.
    fn pop_first_outside(&mut self, excluded: &Range<u32>) -> Option<u32> {
        let slot = self.iter().find(|slot| !excluded.contains(slot))?;
        self.remove(slot);
        Some(slot)
    }

    fn word(&self, index: usize) -> u64 {
        self.words.get(index).copied().unwrap_or(0)
    }

    /// The slots in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        let words = (0..).zip(&self.words).skip(self.first_word);
        let words = words.filter(|(_, word)| **word != 0);
        words.flat_map(|(index, word): (u32, _)| {
            (0..64)
                .filter(move |bit| word >> bit & 1 == 1)
                .map(move |bit| index * 64 + bit)
        })
    }

    /// The ranges of adjacent slots, in ascending order.
    pub(super) fn runs(&self) -> Vec<Range<u32>> {
        let mut runs: Vec<Range<u32>> = Vec::new();
        for slot in self.iter() {
            match runs.last_mut() {
                Some(run) if run.end == slot => run.end += 1,
                _ => runs.push(slot..slot + 1),
            }
        }
        runs
    }
}

impl Space {
    /// The space of a file with this many slots. Slot 0 is never used, because it stands for none.
    pub(super) fn new(slots: u32) -> Self {
        Self {
            free: Slots::default(),
            holes: Slots::default(),
            end: slots.max(1),
        }
    }

    pub(super) const fn end(&self) -> u32 {
        self.end
    }

    /// The free slots whose use takes no more space from the file system, if the file takes the
    /// space of this many slots. After a start, the holes of the former process count as free
    /// slots.
    pub(super) fn reusable_slots(&self, slots_with_space: u32) -> u32 {
        let free = self.free.count();
        let allocated = self.end - 1 - free - self.holes.count();
        free.min(slots_with_space.saturating_sub(allocated))
    }

    /// Returns true if the slot may have a block.
    pub(super) fn is_allocated(&self, slot: u32) -> bool {
        (1..self.end).contains(&slot) && !self.free.contains(slot) && !self.holes.contains(slot)
    }

    /// Takes the lowest free slot. Holes come next, and then the end of the file.
    pub(super) fn allocate(&mut self) -> io::Result<u32> {
        if let Some(slot) = self.free.pop_first().or_else(|| self.holes.pop_first()) {
            // A slot that was in both sets, or past the end, would be given out a second time.
            invariant(self.is_allocated(slot), "a slot is free in one way only");
            return Ok(slot);
        }

        let slot = self.end;
        self.end = slot.checked_add(1).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(slot)
    }

    /// Takes a slot for the second copy of the block in the slot `first`.
    pub(super) fn allocate_far_from(&mut self, first: u32) -> io::Result<u32> {
        let far = first.saturating_add(COPY_DISTANCE_SLOTS);
        let near = first.saturating_sub(COPY_DISTANCE_SLOTS - 1)..far;
        for unused in [&mut self.free, &mut self.holes] {
            if let Some(slot) = unused.pop_first_outside(&near) {
                return Ok(slot);
            }
        }

        // The skipped slots are never written, so they form a hole. The next blocks fill it.
        let slot = self.end.max(far);
        let end = slot.checked_add(1).ok_or(io::ErrorKind::FileTooLarge)?;
        (self.end..slot).for_each(|skipped| self.holes.insert(skipped));
        self.end = end;
        Ok(slot)
    }

    /// The slots that may have a block.
    pub(super) fn allocated(&self) -> Slots {
        let word_count = self.end.div_ceil(64) as usize;
        let allocated_word = |index| !(self.free.word(index) | self.holes.word(index));
        let mut slots = Slots {
            words: (0..word_count).map(allocated_word).collect(),
            first_word: 0,
        };

        // The complement also has slot 0, and the part of the last word that lies past the end.
        slots.remove(0);
        let last_in_word = (self.end - 1) | 63;
        for slot in self.end..=last_in_word {
            slots.remove(slot);
        }
        slots
    }

    /// Frees slots. Returns those that should become holes, which nothing uses until
    /// [`Self::add_holes`].
    ///
    /// Short runs fragment the file, and updates use them again. So they become holes only if the
    /// reserve has twice the budget, as after a drop of a database that was mixed with others.
    pub(super) fn release(&mut self, garbage: &Slots, budget: u32) -> Vec<Range<u32>> {
        for slot in garbage.iter() {
            invariant(self.is_allocated(slot), "a released slot was allocated");
            self.free.insert(slot);
        }

        // The lowest free slots form the reserve, so that the end of the file can become free.
        let mut reserve = 0_u32;
        let mut holes = Vec::new();
        for run in self.free.runs() {
            let length = run.end - run.start;
            let wanted_reserve = if length >= LONG_RUN_SLOTS {
                budget.min(MAX_RESERVE_SLOTS)
            } else {
                2 * budget
            };

            let kept = wanted_reserve.saturating_sub(reserve).min(length);
            reserve += kept;
            if kept < length {
                holes.push(run.start + kept..run.end);
            }
        }

        // These slots count as allocated until their holes are punched. Otherwise a checkpoint
        // could write a block there in between, and the hole would erase the block.
        for slot in holes.iter().cloned().flatten() {
            self.free.remove(slot);
        }
        holes
    }

    /// Records the result of [`Self::release`]: the runs that have become holes, and those that the
    /// file system has `refused`. Returns true if the file can end earlier.
    pub(super) fn add_holes(&mut self, holes: &[Range<u32>], refused: &[Range<u32>]) -> bool {
        for slot in holes.iter().chain(refused).cloned().flatten() {
            invariant(self.is_allocated(slot), "no writer can take a future hole");
            self.holes.insert(slot);
        }

        // Slot 0 is never a hole, so the loop ends there at the latest.
        let old_end = self.end;
        while self.holes.remove(self.end - 1) {
            self.end -= 1;
        }

        for slot in refused.iter().cloned().flatten() {
            if self.holes.remove(slot) {
                self.free.insert(slot);
            }
        }
        self.end < old_end
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_slot_is_taken_twice_or_lost_and_the_reserve_is_bounded(
            rounds in vec((0..1500_u32, 0..3000_u32, 0..3000_u32, 1..4_u32, 0..600_u32), 1..8),
        ) {
            let (mut space, mut used) = (Space::new(0), BTreeSet::new());
            for (taken, first, count, step, budget) in rounds {
                for _ in 0..taken {
                    let slot = space.allocate().unwrap();
                    prop_assert!(slot > 0 && slot < space.end() && used.insert(slot));
                    if slot % 50 == 1 {
                        let copy = space.allocate_far_from(slot).unwrap();
                        prop_assert!(copy.abs_diff(slot) >= COPY_DISTANCE_SLOTS);
                        prop_assert!(copy < space.end() && used.insert(copy));
                    }
                }
                used.retain(|slot| !(first..first + count).contains(slot) || slot % step > 0);
                let mut garbage = space.allocated();
                for slot in &used {
                    garbage.remove(*slot);
                }
                let holes = space.release(&garbage, budget);
                prop_assert!(holes.iter().all(|run| used.range(run.clone()).next().is_none()));
                space.add_holes(&holes, &[]);
                prop_assert!(space.allocated().iter().eq(used.iter().copied()));
                prop_assert!(space.reusable_slots(u32::MAX) <= 2 * budget);
            }
        }
    }
}
