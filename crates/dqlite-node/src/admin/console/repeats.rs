//! Recognises a request that has arrived before. PURE.
//!
//! A browser sends a POST again by itself if a kept connection breaks before the first byte of the
//! response. The page does not learn of that, and `balance = balance + 100` would add 200. So the
//! page gives each write a random id.

use std::collections::VecDeque;

use hyper::HeaderMap;

const ID_HEADER: &str = "dqlite-request-id";
/// A repeat comes within seconds, and people type the writes.
const MAX_IDS: usize = 1024;

/// The ids of the last requests. The listener limits the size of a header.
#[derive(Debug, Default)]
pub(in crate::admin) struct Repeats(VecDeque<Box<[u8]>>);

impl Repeats {
    /// Remembers the id of the request. Returns false if an earlier request had the same.
    pub(in crate::admin) fn admit(&mut self, headers: &HeaderMap) -> bool {
        let Some(id) = headers.get(ID_HEADER) else {
            return true;
        };
        if self.0.iter().any(|known| **known == *id.as_bytes()) {
            return false;
        }

        if self.0.len() == MAX_IDS {
            self.0.pop_front();
        }
        self.0.push_back(id.as_bytes().into());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_id(id: usize) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ID_HEADER, id.into());
        headers
    }

    #[test]
    fn only_the_last_ids_are_refused() {
        let mut repeats = Repeats::default();
        for id in 0..=MAX_IDS {
            assert!(repeats.admit(&with_id(id)));
            assert!(repeats.admit(&HeaderMap::new()));
        }
        assert!(!repeats.admit(&with_id(1)));
        assert!(!repeats.admit(&with_id(MAX_IDS)));
        assert!(repeats.admit(&with_id(0)));
    }
}
