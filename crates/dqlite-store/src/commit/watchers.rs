//! The connections that wait for a commit which changes a page that they have read. PURE.
//!
//! A watcher holds no state, so it keeps no old pages in memory. A commit that concerns nobody
//! costs the same with any number of watchers.
//!
//! The last change of each page is kept, so no commit between a query and its wait is missed. Above
//! 128 MiB, groups of pages share one record, which only causes needless wake-ups.

use std::collections::BTreeMap;
use std::task::Waker;

use crate::page::header;
use crate::state::State;
use crate::state::read_set::{ReadSet, bucket};

/// The watchers of one database, from its first one on.
pub(crate) struct Watchers {
    /// The number of the committed state at that time. Earlier changes are unknown.
    known_since: u64,
    /// For each bucket of pages, the number of the last state that has changed it.
    changed_in: Vec<u64>,
    waiting: BTreeMap<u64, (ReadSet, Waker)>,
    /// At least the pages that any waiting session has read. A page leaves when it changes.
    watched: ReadSet,
    last_id: u64,
}

impl Watchers {
    pub(crate) fn new(committed_number: u64) -> Self {
        Self {
            known_since: committed_number,
            changed_in: Vec::new(),
            waiting: BTreeMap::new(),
            watched: ReadSet::default(),
            last_id: 0,
        }
    }

    /// Adds a watcher of pages that were read in the state with this number, and returns its id.
    /// Returns `None` if one of them may have changed since.
    pub(crate) fn add(&mut self, mut pages: ReadSet, number: u64, waker: Waker) -> Option<u64> {
        // The first page has the version of the schema.
        pages.insert(1);

        // A query reads state 7, a writer commits state 8, and only then does the session wait.
        // No later commit need come, so the session must not wait if state 8 concerns it.
        let has_changed =
            |bucket: usize| self.changed_in.get(bucket).is_some_and(|it| *it > number);
        if number < self.known_since || pages.buckets().any(has_changed) {
            return None;
        }

        self.watched.extend(&pages);
        self.last_id += 1;
        self.waiting.insert(self.last_id, (pages, waker));
        Some(self.last_id)
    }

    /// Returns false if the watcher was woken.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.waiting.contains_key(&id)
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.waiting.remove(&id);
    }

    /// Records that `after` is committed with this number. Returns those to wake.
    #[must_use]
    pub(crate) fn commit(&mut self, before: &State, after: &State, number: u64) -> Vec<Waker> {
        let Some(pages) = after.changed_since(before) else {
            // The database was replaced as a whole.
            self.known_since = number;
            return self.take_all();
        };

        let mut changed = ReadSet::default();
        for page in pages {
            // Almost every commit changes the size of the file or its free pages.
            if page == 1 && header::is_same_content(before.first_page(), after.first_page()) {
                continue;
            }

            let bucket = bucket(page);
            if bucket >= self.changed_in.len() {
                self.changed_in.resize(bucket + 1, 0);
            }
            self.changed_in[bucket] = number;

            // All watchers of the page are woken below, so nobody watches it afterwards.
            if self.watched.remove(page) {
                changed.insert(page);
            }
        }

        // The watchers are searched only if the commit concerns one of them.
        if changed.is_empty() {
            return Vec::new();
        }
        self.take_if(|pages| pages.intersects(&changed))
    }

    /// Returns all, to wake them.
    #[must_use]
    pub(crate) fn take_all(&mut self) -> Vec<Waker> {
        self.take_if(|_| true)
    }

    fn take_if(&mut self, is_woken: impl Fn(&ReadSet) -> bool) -> Vec<Waker> {
        let woken = self.waiting.extract_if(.., |_, (pages, _)| is_woken(pages));
        woken.map(|(_, (_, waker))| waker).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::page::pool::{PAGE_BYTES, new_page};

    const PAGES: u32 = 200;

    fn write(state: &State, page: u32) -> State {
        state.with([(page, new_page(&[1; PAGE_BYTES]))].into_iter(), PAGES)
    }

    fn first_state() -> State {
        State::default().with([(1, header::blank())].into_iter(), PAGES)
    }

    proptest! {
        #[test]
        fn a_watcher_is_woken_exactly_by_its_pages_whenever_it_begins_to_wait(
            reads in vec((btree_set(2..=PAGES, 0..4), 0..20_usize), 1..8),
            writes in vec(1..=PAGES, 20),
        ) {
            let (mut watchers, mut state) = (Watchers::new(0), first_state());
            let mut ids = vec![None; reads.len()];
            for (index, page) in writes.iter().enumerate() {
                for ((pages, begins), id) in reads.iter().zip(&mut ids) {
                    if *begins == index {
                        let mut set = ReadSet::default();
                        for page in pages {
                            set.insert(*page);
                        }
                        *id = watchers.add(set, 0, Waker::noop().clone());
                    }
                }
                let after = write(&state, *page);
                drop(watchers.commit(&state, &after, index as u64 + 1));
                state = after;
            }
            for ((pages, _), id) in reads.iter().zip(ids) {
                let has_changed = writes.iter().any(|page| *page == 1 || pages.contains(page));
                prop_assert_eq!(id.is_some_and(|id| watchers.contains(id)), !has_changed);
            }
        }
    }

    #[test]
    fn a_new_size_of_the_file_wakes_nobody() {
        let (mut watchers, state) = (Watchers::new(0), first_state());
        let id = watchers.add(ReadSet::default(), 0, Waker::noop().clone());
        let grown = state.with([(1, header::blank_of(PAGES + 1))].into_iter(), PAGES + 1);
        assert!(watchers.commit(&state, &grown, 1).is_empty());
        assert!(watchers.contains(id.expect("nothing has changed")));
    }

    #[test]
    fn a_read_before_the_first_watcher_counts_as_outdated() {
        let added = Watchers::new(5).add(ReadSet::default(), 4, Waker::noop().clone());
        assert_eq!(added, None);
    }
}
