//! One state of a database: an immutable list of pages that shares what has not changed.

use std::fmt;
use std::sync::{Arc, LazyLock};

pub use crate::page_pool::PAGE_BYTES;
use crate::page_pool::PageBuffer;

/// Pages in a leaf, and leaves in a branch. A change copies one of each, and the root.
const FAN_OUT: usize = 64;

pub(crate) type Page = Arc<PageBuffer>;
type Leaf = Arc<Vec<Page>>;
type Branch = Arc<Vec<Leaf>>;

/// The contents of a database at one moment. A clone is cheap and shares all pages.
#[derive(Clone, Default)]
pub struct State {
    root: Arc<Vec<Branch>>,
    page_count: u32,
}

impl State {
    /// The size of the database file.
    pub fn bytes(&self) -> u64 {
        u64::from(self.page_count) * PAGE_BYTES as u64
    }

    /// The pages in order. Together they are a SQLite file in WAL mode.
    pub fn pages(&self) -> impl Iterator<Item = &[u8; PAGE_BYTES]> {
        self.leaves()
            .flat_map(|leaf| leaf.iter().map(|page| &***page))
    }

    /// The number of pages.
    pub fn page_count(&self) -> u32 {
        self.page_count
    }

    /// The page with this number, from 1.
    pub fn page_bytes(&self, number: u32) -> Option<&[u8; PAGE_BYTES]> {
        self.page(number).map(|page| &***page)
    }

    /// The pages that this state does not share with `other`, with their numbers.
    pub fn pages_not_in<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (u32, &'a [u8; PAGE_BYTES])> {
        self.replaced_in(other)
            .filter_map(|number| Some((number, self.page_bytes(number)?)))
    }

    /// Pages are counted from 1, as in SQLite.
    pub(crate) fn page(&self, number: u32) -> Option<&Page> {
        let (branch, leaf, page) = path(number.checked_sub(1)?);
        self.root.get(branch)?.get(leaf)?.get(page)
    }

    /// The page with the header. Each state of a database has one.
    pub(crate) fn first_page(&self) -> &Page {
        self.page(1).expect("even a blank database has a page")
    }

    /// The state after a transaction that wrote `pages` and left `page_count` of them.
    ///
    /// As in a WAL, the last copy of a page counts, and pages behind the end are ignored.
    pub(crate) fn with(&self, pages: impl Iterator<Item = (u32, Page)>, page_count: u32) -> Self {
        let mut state = self.clone();
        for (number, page) in pages.filter(|(number, _)| (1..=page_count).contains(number)) {
            if number > state.page_count {
                state.grow(number - 1);
                state.push(page);
            } else {
                let (branch, leaf, index) = path(number - 1);
                state.leaf_mut(branch, leaf)[index] = page;
            }
        }
        state.grow(page_count);
        state.truncate(page_count);
        state
    }

    pub(crate) fn push(&mut self, page: Page) {
        let (branch, leaf, _) = path(self.page_count);
        self.leaf_mut(branch, leaf).push(page);
        self.page_count += 1;
    }

    /// The numbers of the pages that this state does not share with `other`.
    pub(crate) fn replaced_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u32> + 'a {
        unshared(&self.root, Some(&other.root), 0)
            .flat_map(|(index, branch, other)| unshared(branch, other, index))
            .flat_map(|(index, leaf, other)| unshared(leaf, other, index))
            .filter_map(|(index, ..)| u32::try_from(index + 1).ok())
    }

    fn leaves(&self) -> impl Iterator<Item = &Leaf> {
        self.root.iter().flat_map(|branch| branch.iter())
    }

    /// A leaf that no other state shares. The one behind the last is created.
    fn leaf_mut(&mut self, branch: usize, leaf: usize) -> &mut Vec<Page> {
        fn child<T: Clone>(parent: &mut Vec<Arc<Vec<T>>>, index: usize) -> &mut Vec<T> {
            if index == parent.len() {
                parent.push(Arc::default());
            }
            Arc::make_mut(&mut parent[index])
        }
        child(child(Arc::make_mut(&mut self.root), branch), leaf)
    }

    fn grow(&mut self, page_count: u32) {
        while self.page_count < page_count {
            self.push(zero_page());
        }
    }

    fn truncate(&mut self, page_count: u32) {
        if page_count < self.page_count {
            let (branch, leaf, page) = path(page_count);
            self.leaf_mut(branch, leaf).truncate(page);
            let root = Arc::make_mut(&mut self.root);
            root.truncate(branch + 1);
            Arc::make_mut(&mut root[branch]).truncate(leaf + 1);
            self.page_count = page_count;
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "State({} pages)", self.page_count)
    }
}

pub(crate) fn new_page(bytes: &[u8; PAGE_BYTES]) -> Page {
    Arc::new(PageBuffer::copy_of(bytes))
}

/// Stands for a page that SQLite has not written, such as the lock page at 1 GiB.
pub(crate) fn zero_page() -> Page {
    static ZEROS: LazyLock<Page> = LazyLock::new(|| new_page(&[0; PAGE_BYTES]));
    Arc::clone(&ZEROS)
}

/// The children of the node with this index that `other` does not have in the same place. Each
/// comes with its index in its level, and with its counterpart.
fn unshared<'a, T>(
    node: &'a Arc<Vec<Arc<T>>>,
    other: Option<&'a Arc<Vec<Arc<T>>>>,
    index: usize,
) -> impl Iterator<Item = (usize, &'a Arc<T>, Option<&'a Arc<T>>)> {
    node.iter()
        .enumerate()
        .filter_map(move |(position, child)| {
            let other = other.and_then(|other| other.get(position));
            let is_shared = other.is_some_and(|other| Arc::ptr_eq(child, other));
            (!is_shared).then_some((index * FAN_OUT + position, child, other))
        })
}

/// The positions in the root, the branch and the leaf.
fn path(index: u32) -> (usize, usize, usize) {
    let leaves = index as usize / FAN_OUT;
    (leaves / FAN_OUT, leaves % FAN_OUT, index as usize % FAN_OUT)
}
