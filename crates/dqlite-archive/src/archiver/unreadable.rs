//! The databases of which the leader cannot read a page. Records leave them out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::capture::Source;
use crate::error::{Error, Result};
use crate::notes::{Behind, lacks_state};

#[derive(Default)]
pub(super) struct Unreadable {
    /// The page numbers of the request that has failed, for each database.
    requests: BTreeMap<String, Vec<u32>>,
    probed: Option<Instant>,
}

impl Unreadable {
    pub(super) fn contains(&self, database: &str) -> bool {
        self.requests.contains_key(database)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.requests.keys()
    }

    /// Reads pages of the last capture, and remembers the request if one of them is damaged.
    pub(super) fn read(
        &mut self,
        source: &mut dyn Source,
        database: &str,
        numbers: &[u32],
    ) -> Result<Vec<u8>> {
        let read = source.pages(database, numbers);
        if matches!(read, Err(Error::Unreadable(_))) {
            self.requests.insert(database.to_owned(), numbers.to_vec());
        }
        read
    }

    /// Repeats the failed requests, at most once in `pause`. Returns true if a database is worth
    /// another try. A try without this probe would upload all pages before the damaged one again.
    pub(super) fn probe(&mut self, source: &mut dyn Source, pause: Duration) -> bool {
        if self.probed.is_some_and(|time| time.elapsed() < pause) {
            return false;
        }
        self.probed = Some(Instant::now());

        // Another error may mean that the database was dropped, or has become smaller.
        let before = self.requests.len();
        self.requests.retain(|name, numbers| {
            matches!(source.pages(name, numbers), Err(Error::Unreadable(_)))
        });
        self.requests.len() < before
    }
}

/// The error that names the databases that are behind; `None` if there is none.
pub(super) fn lack(behind: &Behind) -> Option<Error> {
    if behind.is_empty() {
        return None;
    }

    let mut parts = Vec::new();
    for (name, last) in behind {
        parts.push(match last {
            Some(_) => lacks_state(name, *last),
            // The points before a full record may still have the database.
            None => format!("the leader could not read the database {name}, so new points lack it"),
        });
    }
    parts.push("no new point expires until a repair or a drop".to_owned());
    Some(Error::Unreadable(parts.join("; ")))
}
