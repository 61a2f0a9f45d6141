//! Hashes the pages of one update, each once, on the writer's thread and on helpers.
//!
//! Without instructions for SHA, the hashes take three quarters of the time of a member that
//! fetches pages. The helpers work ahead of the writer, and so also while it waits for the disk.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::link::page_hash;
use crate::page::pool::Page;

/// Fewer pages are not worth a thread.
const PAGES_PER_HELPER: usize = 256;
const MAX_HELPERS: usize = 3;

pub(super) struct Hashes<'a> {
    /// In the order of their numbers.
    pages: &'a [(u32, &'a Page)],
    values: Vec<OnceLock<u128>>,
    /// The index of the first page that no thread has taken.
    next: AtomicUsize,
}

impl<'a> Hashes<'a> {
    pub(super) fn new(pages: &'a [(u32, &'a Page)]) -> Self {
        Self {
            pages,
            values: vec![OnceLock::new(); pages.len()],
            next: AtomicUsize::new(0),
        }
    }

    /// Runs `write` while other threads hash the pages. About half of the CPUs stay free for the
    /// application.
    pub(super) fn with_helpers<T>(&self, write: impl FnOnce() -> T) -> T {
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        let worth_starting = self.pages.len() / PAGES_PER_HELPER;
        let helpers = (cpus / 2).min(worth_starting).min(MAX_HELPERS);

        thread::scope(|scope| {
            for _ in 0..helpers {
                // Without a helper, the writer hashes all pages itself.
                let thread = thread::Builder::new().name("dqlite-hash".to_owned());
                let _ = thread.spawn_scoped(scope, || while self.hash_next() {});
            }
            write()
        })
    }

    /// The hash of the page with this number, which the update has.
    pub(super) fn of(&self, number: u32) -> u128 {
        let index = self.pages.binary_search_by_key(&number, |(it, _)| *it);
        let index = index.expect("the update has the page");

        // A helper may have taken this page. The writer then hashes later ones, and does not wait.
        while self.values[index].get().is_none() && self.hash_next() {}
        self.at(index)
    }

    /// Returns false if all pages are taken.
    fn hash_next(&self) -> bool {
        let index = self.next.fetch_add(1, Ordering::Relaxed);
        if index >= self.pages.len() {
            return false;
        }

        self.at(index);
        true
    }

    fn at(&self, index: usize) -> u128 {
        let (_, page) = self.pages[index];
        *self.values[index].get_or_init(|| page_hash(page))
    }
}
