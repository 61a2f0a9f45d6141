//! Compares some pages of two states that lie on different nodes.
//!
//! Only the contents count. So it does not matter what lies between the two states: commits to
//! other pages, an election, a snapshot, or the replacement of the database.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use super::State;
use crate::page::header;
use crate::sync::lock;

/// The words of a set. They suffice for any pages of a database of 8 GiB.
const MAX_WORDS: usize = 32 << 10;
/// An encoded word follows its index.
const ENTRY_BYTES: usize = size_of::<u32>() + size_of::<u64>();
/// By default, a node keeps at most this many pages in memory.
const KNOWN_SLOTS: u32 = 32 << 10;

/// The hashes of pages in memory. A hash takes longer than a query needs for the page, and most
/// transactions read the same pages, such as those of the schema.
static KNOWN: Mutex<BTreeMap<u32, (PageVersion, u128)>> = Mutex::new(BTreeMap::new());

/// Some page numbers, and one hash of those pages.
#[derive(Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub(crate) pages: PageSet,
    hash: [u8; SHA256_OUTPUT_LEN],
}

/// An exact set of page numbers. In a large database, each bit of a
/// [`ReadSet`](super::read_set::ReadSet) stands for too many pages to hash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageSet(BTreeMap<u32, u64>);

/// Identifies the content of a committed page within this process.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PageVersion {
    lineage: u64,
    version: u64,
    number: u32,
}

impl Fingerprint {
    /// The hash, and then each word of the set. Nodes of different versions exchange this.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.hash.to_vec();
        for (index, word) in &self.pages.0 {
            bytes.extend(index.to_le_bytes());
            bytes.extend(word.to_le_bytes());
        }
        bytes
    }

    /// Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, rest) = bytes.split_first_chunk()?;
        let (entries, tail) = rest.as_chunks::<ENTRY_BYTES>();
        if !tail.is_empty() || entries.len() > MAX_WORDS {
            return None;
        }

        let mut pages = PageSet::default();
        for entry in entries {
            let index = u32::from_le_bytes(*entry.first_chunk()?);
            if index > u32::MAX / u64::BITS {
                return None;
            }
            pages
                .0
                .insert(index, u64::from_le_bytes(*entry.last_chunk()?));
        }
        Some(Self { pages, hash: *hash })
    }

    /// The state must be committed. Returns `None` if the pages are too many, or if one is missing
    /// or damaged.
    pub(crate) fn of(state: &State, pages: &PageSet) -> Option<Self> {
        if pages.0.len() > MAX_WORDS || state.has_lost_first_page() {
            return None;
        }

        // The first page always counts, but not the size of the file, which any insert can change.
        let mut hasher = Context::new(&SHA256);
        for part in header::content(state.first_page()) {
            hasher.update(part);
        }
        for number in pages.numbers().filter(|number| *number != 1) {
            hasher.update(&hash_of_committed(state, number)?.to_le_bytes());
        }

        Some(Self {
            pages: pages.clone(),
            hash: hasher.finish().as_ref().try_into().ok()?,
        })
    }

    /// Returns true if a committed state has the same pages.
    pub(crate) fn matches(&self, state: &State) -> bool {
        Self::of(state, &self.pages).is_some_and(|own| own.hash == self.hash)
    }
}

impl PageSet {
    pub(crate) fn insert(&mut self, number: u32) {
        // A set beyond the limit has no fingerprint, so it need not grow.
        if self.0.len() <= MAX_WORDS {
            *self.0.entry(number / u64::BITS).or_default() |= 1 << (number % u64::BITS);
        }
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|(index, word)| {
            let bits = (0..u64::BITS).filter(move |bit| word >> bit & 1 != 0);
            bits.map(move |bit| index * u64::BITS + bit)
        })
    }
}

/// A tip must not come here: if it is lost, another state gets its version.
fn hash_of_committed(state: &State, number: u32) -> Option<u128> {
    let Some((_, version)) = state.overlay.get_with_version(number) else {
        // The link to a stored page has its hash.
        return state.hash(number).ok()?;
    };

    let page = PageVersion {
        lineage: state.lineage,
        version,
        number,
    };
    let slot = number % KNOWN_SLOTS;
    if let Some(&(known, hash)) = lock(&KNOWN).get(&slot)
        && known == page
    {
        return Some(hash);
    }

    let hash = state.hash(number).ok()??;
    lock(&KNOWN).insert(slot, (page, hash));
    Some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::pool::{PAGE_BYTES, new_page};

    fn with_page(state: &State, number: u32, byte: u8) -> State {
        state.with([(number, new_page(&[byte; PAGE_BYTES]))].into_iter(), 200)
    }

    #[test]
    fn only_the_contents_of_the_listed_pages_count() {
        let blank = State::default().with([(1, header::blank())].into_iter(), 200);
        let mut pages = PageSet::default();
        pages.insert(2);
        pages.insert(130);

        let read = with_page(&blank, 130, 1);
        let bytes = Fingerprint::of(&read, &pages).unwrap().encode();
        let fingerprint = Fingerprint::decode(&bytes).unwrap();

        // These two have the version of `read`, in other lineages.
        assert!(!fingerprint.matches(&with_page(&blank.fork(), 130, 2)));
        assert!(fingerprint.matches(&with_page(&blank.fork(), 130, 1)));

        let later = with_page(&read, 131, 1);
        assert!(fingerprint.matches(&later));
        assert!(!fingerprint.matches(&with_page(&later, 130, 2)));
        assert!(!fingerprint.matches(&with_page(&read.fork(), 1, 2)));
        assert!(!fingerprint.matches(&read.fork().with([].into_iter(), 129)));
    }

    #[test]
    fn malformed_fingerprints_are_refused() {
        for length in [0, SHA256_OUTPUT_LEN + 1, SHA256_OUTPUT_LEN + ENTRY_BYTES] {
            assert_eq!(Fingerprint::decode(&vec![0xff; length]), None);
        }
    }
}
