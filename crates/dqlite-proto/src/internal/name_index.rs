//! Finds names in a list, at a cost that does not grow with the list.

use std::collections::HashMap;
use std::sync::OnceLock;

/// Up to this number of names, comparing them all is faster than hashing one.
pub const MAX_SCANNED_NAMES: usize = 32;

/// The positions of the names in one list, which each call must pass unchanged.
///
/// The first search in a long list builds a table. A short list never gets one.
#[derive(Clone, Debug, Default)]
pub struct NameIndex(OnceLock<HashMap<Box<[u8]>, Positions>>);

#[derive(Clone, Copy, Debug)]
struct Positions {
    first: usize,
    last: usize,
}

impl NameIndex {
    /// The position of the first name that is equal to `wanted`.
    #[inline]
    pub fn first<N: AsRef<[u8]>>(
        &self,
        mut names: impl ExactSizeIterator<Item = N>,
        wanted: &[u8],
    ) -> Option<usize> {
        if names.len() <= MAX_SCANNED_NAMES {
            return names.position(|name| name.as_ref() == wanted);
        }
        self.look_up(names, wanted).map(|found| found.first)
    }

    /// The position of the last name that is equal to `wanted`.
    #[inline]
    pub fn last<N: AsRef<[u8]>>(
        &self,
        mut names: impl ExactSizeIterator<Item = N> + DoubleEndedIterator,
        wanted: &[u8],
    ) -> Option<usize> {
        if names.len() <= MAX_SCANNED_NAMES {
            return names.rposition(|name| name.as_ref() == wanted);
        }
        self.look_up(names, wanted).map(|found| found.last)
    }

    fn look_up<N: AsRef<[u8]>>(
        &self,
        names: impl ExactSizeIterator<Item = N>,
        wanted: &[u8],
    ) -> Option<Positions> {
        let table = self.0.get_or_init(|| {
            let mut table = HashMap::with_capacity(names.len());
            for (at, name) in names.enumerate() {
                let entry = table.entry(name.as_ref().into());
                let (first, last) = (at, at);
                entry.or_insert(Positions { first, last }).last = at;
            }
            table
        });
        table.get(wanted).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn short_and_long_lists_give_the_same_positions() {
        for len in [3, MAX_SCANNED_NAMES, MAX_SCANNED_NAMES + 1] {
            let mut names = vec!["twice"; len];
            names[0] = "once";
            let index = NameIndex::default();
            assert_eq!(index.first(names.iter(), b"twice"), Some(1));
            assert_eq!(index.last(names.iter(), b"twice"), Some(len - 1));
            assert_eq!(index.last(names.iter(), b"once"), Some(0));
            assert_eq!(index.first(names.iter(), b"ONCE"), None);
        }
    }

    #[test]
    fn long_list_is_read_once_for_all_searches() {
        let names: Vec<String> = (0..2000).map(|at| format!("c{at}")).collect();
        let (index, reads) = (NameIndex::default(), Cell::new(0));
        for (at, name) in names.iter().enumerate() {
            let counted = names.iter().inspect(|_| reads.set(reads.get() + 1));
            assert_eq!(index.first(counted, name.as_bytes()), Some(at));
        }
        assert_eq!(reads.get(), names.len());
    }
}
