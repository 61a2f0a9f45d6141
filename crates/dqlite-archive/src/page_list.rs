//! The numbers and hashes of pages, as captures and records list them. PURE.

use dqlite_proto::DecodeError;
use dqlite_proto::encoding::{Reader, put_blob};

/// The size of a number and a hash.
pub(crate) const LISTED_PAGE_BYTES: usize = 12;

/// Pairs of a page's number and its hash. They stay encoded, because a list may name every page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageList(Vec<[u8; LISTED_PAGE_BYTES]>);

impl PageList {
    /// Appends a page.
    pub fn push(&mut self, number: u32, hash: u64) {
        let mut listed = [0; LISTED_PAGE_BYTES];
        listed[..4].copy_from_slice(&number.to_le_bytes());
        listed[4..].copy_from_slice(&hash.to_le_bytes());
        self.0.push(listed);
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u32, u64)> {
        self.0.iter().map(decode)
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn chunks(&self, pages: usize) -> impl Iterator<Item = Vec<(u32, u64)>> {
        let chunks = self.0.chunks(pages);
        chunks.map(|chunk| chunk.iter().map(decode).collect())
    }

    /// Also frees the memory of the removed pages.
    pub(crate) fn retain(&mut self, is_kept: impl Fn((u32, u64)) -> bool) {
        self.0.retain(|listed| is_kept(decode(listed)));
        self.0.shrink_to_fit();
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_blob(out, self.0.as_flattened());
    }

    pub(crate) fn take(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match input.blob()?.as_chunks() {
            (pages, []) => Ok(Self(pages.to_vec())),
            _ => Err(input.error("a number and a hash for each page")),
        }
    }
}

impl FromIterator<(u32, u64)> for PageList {
    fn from_iter<I: IntoIterator<Item = (u32, u64)>>(pages: I) -> Self {
        let pages = pages.into_iter();
        let mut list = Self(Vec::with_capacity(pages.size_hint().0));
        for (number, hash) in pages {
            list.push(number, hash);
        }
        list
    }
}

const fn decode(listed: &[u8; LISTED_PAGE_BYTES]) -> (u32, u64) {
    let [first, second, third, fourth, hash @ ..] = *listed;
    let number = u32::from_le_bytes([first, second, third, fourth]);
    (number, u64::from_le_bytes(hash))
}
