//! One state of a database: the pages that have changed since a checkpoint, over that checkpoint.
//!
//! ```text
//! overlay   1 . . 4 . . 7 8     in memory, each page with the version that wrote it
//! base      1 2 3 4 5 6         a tree in the page file
//! ```
//!
//! A state never changes. A transaction makes a new one, whose [`overlay`] shares all other pages.
//! A [`read_set`] tells whether two states differ in a page that somebody has read. The overlay
//! of a follower can have [`unresolved`] differences in place of pages.
//!
//! The states that follow from each other by transactions form a *lineage*, in which the *version*
//! counts up. Within a lineage, the versions in the overlay tell what has changed between two
//! states, without a comparison of pages. A copy, a snapshot or a deletion begins a new lineage.
//!
//! Only the methods that return `io::Result` read the disk, and raft's thread calls none of them.

pub(crate) mod fingerprint;
mod first_page;
mod overlay;
pub(crate) mod read_set;
pub(crate) mod unresolved;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use self::first_page::Replacement;
use self::overlay::Overlay;
use self::unresolved::Unresolved;
use crate::disk::{Tree, Update, page_checksum, page_hash};
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, zero_page};

/// The contents of a database at one moment. A clone is cheap and shares all pages.
#[derive(Clone)]
pub struct State {
    /// The first page is always here, because raft's thread needs the header. If that page is lost,
    /// [a stand-in](header::lost) takes its place.
    overlay: Overlay,
    /// Has each page that the overlay lacks. Small data has no base.
    base: Option<Arc<Tree>>,
    page_count: u32,
    /// The committed states of one lineage follow from each other by [`Self::with`]. A tip that is
    /// lost may share its version with another state, so no checkpoint is ever made of a tip.
    lineage: u64,
    /// The number of changes in the lineage. Each page of the overlay has the version that wrote
    /// it.
    version: u64,
    /// The version whose pages the base has.
    base_version: u64,
    /// Tells how to make the first page, if the overlay has a stand-in that is newer than the base.
    replacement: Option<Arc<Replacement>>,
}

impl Default for State {
    /// A state without pages, which begins a lineage.
    fn default() -> Self {
        Self {
            overlay: Overlay::default(),
            base: None,
            page_count: 0,
            lineage: new_lineage(),
            version: 0,
            base_version: 0,
            replacement: None,
        }
    }
}

impl State {
    /// The size of the database file.
    pub fn bytes(&self) -> u64 {
        u64::from(self.page_count) * PAGE_BYTES as u64
    }

    /// The number of pages.
    pub fn page_count(&self) -> u32 {
        self.page_count
    }

    /// The pages in order. Together they are a SQLite file in WAL mode.
    pub fn pages(&self) -> impl Iterator<Item = io::Result<Page>> {
        (1..=self.page_count).filter_map(|number| self.page(number).transpose())
    }

    /// The page with this number, from 1; `None` past the end.
    pub fn page(&self, number: u32) -> io::Result<Option<Page>> {
        match self.locate(number) {
            None => Ok(None),
            Some(Location::Memory(page)) if number == 1 && header::is_unread(page) => Err(
                io::Error::other("page 1 cannot be read: the disk has reported a read error"),
            ),
            Some(Location::Memory(page)) if number == 1 && header::is_lost(page) => {
                let reason = "page 1 is damaged: none of its copies could be read";
                Err(io::Error::new(io::ErrorKind::InvalidData, reason))
            }
            Some(Location::Memory(page)) => Ok(Some(Page::clone(page))),
            Some(Location::Unresolved(unresolved, base)) => {
                unresolved.resolve(number, base).map(Some)
            }
            Some(Location::Disk(base)) => base.page(number).map(Some),
        }
    }

    /// Returns true if this page was written since the checkpoint.
    pub(crate) fn has_changed(&self, number: u32) -> bool {
        let found = self.overlay.get_with_version(number);
        found.is_some_and(|(_, version)| version > self.base_version)
    }

    /// The numbers and checksums of the pages that `other` lacks. This reads inner nodes, but no
    /// page.
    pub fn pages_not_in(&self, other: &Self) -> io::Result<Vec<(u32, u64)>> {
        let mut pages = Vec::new();
        self.visit_pages_not_in(other, |number, checksum| pages.push((number, checksum)))?;
        Ok(pages)
    }

    /// Visits the pages of [`Self::pages_not_in`] in order, without that list.
    pub fn visit_pages_not_in(
        &self,
        other: &Self,
        mut visit: impl FnMut(u32, u64),
    ) -> io::Result<()> {
        for number in self.possible_differences(other)? {
            // The numbers are sorted, so all further ones lie past the end, too.
            let Some(location) = self.locate(number) else {
                break;
            };
            if self.has_same_page(other, number)? {
                continue;
            }

            visit(number, location.checksum(number)?);
        }
        Ok(())
    }

    /// The checksum of a page; `None` past the end. This reads inner nodes, but no page.
    pub(crate) fn checksum(&self, number: u32) -> io::Result<Option<u64>> {
        let location = self.locate(number);
        location.map(|it| it.checksum(number)).transpose()
    }

    /// The hash of a page; `None` past the end. This reads the old page of a difference.
    pub(crate) fn hash(&self, number: u32) -> io::Result<Option<u128>> {
        let location = self.locate(number);
        location.map(|it| it.hash(number)).transpose()
    }

    /// Finds the first page, and each page that was written as a whole since the checkpoint.
    pub(crate) fn page_in_memory(&self, number: u32) -> Option<&Page> {
        match self.overlay.get(number)? {
            Content::Page(page) => Some(page),
            Content::Unresolved(_) => None,
        }
    }

    /// The page with the header. Each state of a database has one.
    pub(crate) fn first_page(&self) -> &Page {
        self.page_in_memory(1)
            .expect("even a blank database has a page")
    }

    /// The state after a transaction that wrote `pages` and left `page_count` of them.
    ///
    /// As in a WAL, the last copy of a page counts, and pages past the end are ignored.
    pub(crate) fn with(&self, pages: impl Iterator<Item = (u32, Page)>, page_count: u32) -> Self {
        let contents = pages.map(|(number, page)| (number, Content::Page(page)));
        self.with_contents(contents, page_count)
    }

    fn with_contents(
        &self,
        contents: impl Iterator<Item = (u32, Content)>,
        page_count: u32,
    ) -> Self {
        let mut state = self.clone();
        state.version += 1;

        for (number, content) in contents {
            if (1..=page_count).contains(&number) {
                state.grow(number - 1);
                state.set(number, content);
            }
        }

        state.grow(page_count);
        if page_count < state.page_count {
            state.overlay.truncate(page_count);
            state.page_count = page_count;
        }
        state
    }

    /// Appends a page to a state that is being read from a file.
    pub(crate) fn push(&mut self, page: Page) {
        self.version += 1;
        self.set(self.page_count + 1, Content::Page(page));
    }

    /// The same pages as the beginning of a new lineage.
    pub(crate) fn fork(&self) -> Self {
        Self {
            lineage: new_lineage(),
            ..self.clone()
        }
    }

    /// The pages that were written or removed since an earlier state, if memory can tell them.
    pub(crate) fn changed_since(&self, before: &Self) -> Option<Vec<u32>> {
        // The overlay has forgotten what was written up to the checkpoint. With a base of version
        // 10, it cannot tell the changes since version 8.
        let is_known = (self.base_version..=self.version).contains(&before.version);
        if !self.has_lineage_of(before) || !is_known {
            return None;
        }

        let mut numbers = Vec::new();
        self.overlay
            .visit_newer(before.version, |number, _, _| numbers.push(number));

        let removed = (self.page_count..before.page_count).map(|index| index + 1);
        numbers.extend(removed);
        Some(numbers)
    }

    /// A sorted list that has at least all pages in which the two states differ.
    pub(crate) fn possible_differences(&self, other: &Self) -> io::Result<Vec<u32>> {
        if let Some(numbers) = self.changed_since(other) {
            return Ok(numbers);
        }
        if let Some(numbers) = other.changed_since(self) {
            return Ok(numbers);
        }

        // The versions tell nothing. So a page may differ if only one state has it, if either state
        // has it in memory, or if the two bases differ in it.
        let smaller = self.page_count.min(other.page_count);
        let larger = self.page_count.max(other.page_count);
        let mut numbers: Vec<u32> = (smaller..larger).map(|index| index + 1).collect();
        for state in [self, other] {
            state
                .overlay
                .visit_newer(0, |number, _, _| numbers.push(number));
        }
        if let (Some(base), Some(other_base)) = (&self.base, &other.base) {
            base.add_differences(other_base, &mut numbers)?;
        }

        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    /// Compares a page of two states. A stored page is not read, because its link has its hash.
    pub(crate) fn has_same_page(&self, other: &Self, number: u32) -> io::Result<bool> {
        Ok(match (self.locate(number), other.locate(number)) {
            (None, None) => true,
            (None, _) | (_, None) => false,
            (Some(Location::Memory(one)), Some(Location::Memory(other))) => one == other,
            (Some(one), Some(other)) => one.hash(number)? == other.hash(number)?,
        })
    }

    /// The state of a checkpoint that was read from the disk. Damage must not keep the other
    /// databases from loading, so this cannot fail.
    pub(crate) fn load(base: Arc<Tree>) -> Self {
        let mut state = Self::default();
        state.push(match base.page(1) {
            Ok(page) => page,
            Err(reason) if reason.kind() == io::ErrorKind::InvalidData => header::lost(),
            Err(_) => header::unread(),
        });
        state.page_count = base.page_count();
        state.stored_as(Some(base))
    }

    /// The same contents without a base.
    pub(crate) fn read_into_memory(&self) -> io::Result<Self> {
        let mut state = Self::default();
        for page in self.pages() {
            state.push(page?);
        }
        Ok(state)
    }

    /// The tree of the last checkpoint.
    pub(crate) const fn base(&self) -> Option<&Arc<Tree>> {
        self.base.as_ref()
    }

    /// Returns true if the state differs from its base.
    pub(crate) const fn is_changed(&self) -> bool {
        self.version > self.base_version && self.page_count > 0
    }

    /// The size of the pages that the base lacks.
    pub(crate) fn unstored_bytes(&self) -> u64 {
        let mut bytes = 0;
        self.overlay
            .visit_newer(self.base_version, |_, _, _| bytes += PAGE_BYTES as u64);
        bytes
    }

    /// What a checkpoint must write; `None` if the base has all pages. The state must be
    /// [resolved](Self::resolved).
    pub(crate) fn update(&self) -> Option<Update<'_>> {
        if !self.is_changed() {
            return None;
        }

        let mut pages = Vec::new();
        self.overlay
            .visit_newer(self.base_version, |number, _, content| match content {
                Content::Page(page) => pages.push((number, page)),
                Content::Unresolved(_) => unreachable!("a checkpoint has only whole pages"),
            });
        Some(Update {
            base: self.base.as_deref(),
            pages,
            page_count: self.page_count,
            lost: &[],
        })
    }

    /// This state after a checkpoint has stored all its pages. Without a tree the pages are lost.
    pub(crate) fn stored_as(&self, base: Option<Arc<Tree>>) -> Self {
        self.on_base(base, self.version)
    }

    /// The same contents on the checkpoint of an earlier state, if that checkpoint frees pages.
    ///
    /// Commits go on during a checkpoint. If version 10 is stored and this state has version 13,
    /// the result keeps only the pages of versions 11 to 13 in memory.
    pub(crate) fn rebased(&self, stored: &Self) -> Option<Self> {
        // The database may have been replaced, or a newer checkpoint may have ended first.
        let frees_pages = (self.base_version + 1..=self.version).contains(&stored.version);
        if !self.has_lineage_of(stored) || !frees_pages {
            return None;
        }

        invariant(
            stored.base.is_some() && stored.base_version == stored.version,
            "a state forgets only pages that a tree has",
        );
        Some(self.on_base(stored.base.clone(), stored.version))
    }

    pub(crate) const fn has_lineage_of(&self, other: &Self) -> bool {
        self.lineage == other.lineage
    }

    /// Returns true if `other` is a later state of the same lineage.
    pub(crate) const fn precedes(&self, other: &Self) -> bool {
        self.has_lineage_of(other) && self.version < other.version
    }

    /// This state without the pages up to `base_version`, which `base` has.
    fn on_base(&self, base: Option<Arc<Tree>>, base_version: u64) -> Self {
        invariant(
            (self.base_version..=self.version).contains(&base_version),
            "a base moves forward, and never past its state",
        );

        // The first page stays in memory. With the version of the base, it counts as unchanged.
        // If it is newer, the visit below gives it its own version again.
        let mut overlay = Overlay::default();
        if let Some(first) = self.overlay.get(1) {
            overlay.insert(1, base_version, first.clone());
        }
        self.overlay
            .visit_newer(base_version, |number, version, content| {
                overlay.insert(number, version, content.clone());
            });

        // Once the base has the first page, the replacement would only keep old trees.
        let first = overlay.get_with_version(1);
        let is_first_newer = first.is_some_and(|(_, version)| version > base_version);
        let replacement = self.replacement.clone().filter(|_| is_first_newer);

        Self {
            overlay,
            base,
            base_version,
            replacement,
            ..*self
        }
    }

    fn locate(&self, number: u32) -> Option<Location<'_>> {
        match self.overlay.get(number) {
            Some(Content::Page(page)) => return Some(Location::Memory(page)),
            Some(Content::Unresolved(unresolved)) => {
                return Some(Location::Unresolved(unresolved, self.base.as_deref()));
            }
            None => {}
        }

        // The base still has the pages by which the database has shrunk since.
        if !(1..=self.page_count).contains(&number) {
            return None;
        }
        self.base.as_deref().map(Location::Disk)
    }

    fn set(&mut self, number: u32, content: Content) {
        if number == 1 {
            self.replacement = None;
        }
        self.overlay.insert(number, self.version, content);
        self.page_count = self.page_count.max(number);
    }

    /// Fills the database with zeros up to this size. Each new page goes into the overlay, because
    /// the base may have old pages there: a database that shrinks from 9 to 5 pages and grows again
    /// must not get its old page 6 back.
    fn grow(&mut self, page_count: u32) {
        while self.page_count < page_count {
            self.set(self.page_count + 1, Content::Page(zero_page()));
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "State({} pages)", self.page_count)
    }
}

/// What the overlay has of one page.
#[derive(Clone)]
enum Content {
    Page(Page),
    Unresolved(Arc<Unresolved>),
}

enum Location<'a> {
    Memory(&'a Page),
    Unresolved(&'a Arc<Unresolved>, Option<&'a Tree>),
    Disk(&'a Tree),
}

impl Location<'_> {
    fn checksum(&self, number: u32) -> io::Result<u64> {
        match self {
            Self::Memory(page) => Ok(page_checksum(number, page)),
            Self::Unresolved(unresolved, _) => Ok(unresolved.checksum),
            Self::Disk(base) => base.page_link(number).map(|link| link.checksum),
        }
    }

    fn hash(&self, number: u32) -> io::Result<u128> {
        match self {
            Self::Memory(page) => Ok(page_hash(page)),
            Self::Unresolved(unresolved, base) => {
                let page = unresolved.resolve(number, *base)?;
                Ok(page_hash(&page))
            }
            Self::Disk(base) => base.page_link(number).map(|link| link.hash),
        }
    }
}

fn new_lineage() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed)
}
