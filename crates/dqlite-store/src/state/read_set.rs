//! The pages on which the reads of a connection may depend.

use super::State;
use crate::page::header;

/// Page numbers that differ by a multiple of this share a bit. The set is exact up to 128 MiB.
const BITS: usize = 32 << 10;

/// A set of page numbers. The set may contain more pages than were inserted, but never fewer.
#[derive(Clone, Default)]
pub(crate) struct ReadSet(Vec<u64>);

impl ReadSet {
    pub(crate) fn insert(&mut self, number: u32) {
        let (word, bit) = position(number);
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }

        self.0[word] |= bit;
    }

    /// Removes all pages that share a bucket with this page. Returns true if there was any.
    pub(crate) fn remove(&mut self, number: u32) -> bool {
        if !self.contains(number) {
            return false;
        }

        let (word, bit) = position(number);
        self.0[word] &= !bit;
        true
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word |= other;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn intersects(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).any(|(a, b)| a & b != 0)
    }

    /// The buckets of the pages in the set.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = usize> {
        let words = self.0.iter().enumerate().filter(|(_, word)| **word != 0);
        words.flat_map(|(index, word)| {
            let bits = (0..64).filter(move |bit| word >> bit & 1 != 0);
            bits.map(move |bit| index * 64 + bit)
        })
    }

    /// Returns true if all these pages have the same contents in both states.
    ///
    /// The first page always counts, because it has the version of the schema. A page that cannot
    /// be compared counts as changed.
    pub(crate) fn is_unchanged(&self, before: &State, after: &State) -> bool {
        let Ok(candidates) = before.possible_differences(after) else {
            return false;
        };

        for number in candidates {
            let is_same = if number == 1 {
                header::is_same_content(before.first_page(), after.first_page())
            } else if self.contains(number) {
                before.has_same_page(after, number).unwrap_or(false)
            } else {
                true
            };
            if !is_same {
                return false;
            }
        }
        true
    }

    pub(crate) fn contains(&self, number: u32) -> bool {
        let (word, bit) = position(number);
        self.0.get(word).is_some_and(|word| word & bit != 0)
    }
}

/// The number of a page's bit. All pages with that bit form a *bucket*.
pub(crate) const fn bucket(number: u32) -> usize {
    number as usize % BITS
}

/// The index of a page's word, and its bit in that word.
const fn position(number: u32) -> (usize, u64) {
    (bucket(number) / 64, 1 << (bucket(number) % 64))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::page::pool::{PAGE_BYTES, new_page, zero_page};

    proptest! {
        #[test]
        fn finds_exactly_the_changed_and_removed_pages(
            changed in 2..9000_u32,
            read in 2..9000_u32,
            is_the_same_page: bool,
            page_count in 8000..9100_u32,
        ) {
            let read = if is_the_same_page { changed } else { read };
            let before = State::default().with([(1, zero_page())].into_iter(), 9000);
            let written = [(changed, new_page(&[1; PAGE_BYTES]))];
            let after = before.with(written.into_iter(), page_count);
            let mut set = ReadSet::default();
            set.insert(read);
            let expected = read != changed && read <= page_count;
            prop_assert_eq!(set.is_unchanged(&before, &after), expected);
        }
    }
}
