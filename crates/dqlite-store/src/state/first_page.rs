//! The first page of a state, where memory lacks it.
//!
//! A start can fail to read a first page. The state then has [a stand-in](header::lost), and a
//! repair reads the page later.
//!
//! A reference entry makes a new first page of two old ones, and raft's thread cannot wait for the
//! disk. So if one of the two is missing, the new state gets a stand-in, too, and remembers the
//! [`Replacement`]. A repair or the next checkpoint makes the page, with the same bytes as on the
//! other members. No root is written before that, because the log is the only record of the entry.
//!
//! Unlike for a difference, that also holds if the read error lasts. A lost first page costs the
//! whole database. And it has no checksum, so a member that catches up would give up its own copy.
//!
//! To end that wait, the leader commits the new page right after each reference. That entry is
//! missing only if the leader has failed in between, or in a stored log without that entry.

use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};

use super::{Content, State};
use crate::disk::Tree;
use crate::page::header;
use crate::page::pool::Page;

/// Reading and dropping a chain of replacements is recursive. Beyond this depth, the page is lost.
const MAX_DEPTH: u32 = 1000;

/// The arguments of [`header::replacing`], for a later call.
pub(super) struct Replacement {
    new: Origin,
    page_count: u32,
    before: Origin,
    /// The length of the longest chain of replacements that ends with this one.
    depth: u32,
    /// Both origins can lead to one earlier replacement, so each link would double the work.
    made: OnceLock<Page>,
}

/// Where a first page comes from.
enum Origin {
    Memory(Page),
    /// No sweep frees the page while this exists, even if its database is dropped.
    Disk(Arc<Tree>),
    Replacement(Arc<Replacement>),
}

impl State {
    /// This state as the successor of `before`: its header gets a schema version that no connection
    /// knows. The call does not touch the disk.
    ///
    /// The result depends on both first pages. A member that lacks one of them must not guess,
    /// because its replica would differ from the others.
    pub(crate) fn replacing(&self, before: &Self) -> Self {
        let page_count = self.page_count;
        let with_first_page = |page| self.with([(1, page)].into_iter(), page_count);
        if !self.has_lost_first_page() && !before.has_lost_first_page() {
            let page = header::replacing(self.first_page(), page_count, before.first_page());
            return with_first_page(page);
        }

        let (Some(new), Some(former)) = (self.origin(), before.origin()) else {
            return with_first_page(header::lost());
        };
        let depth = new.depth().max(former.depth()) + 1;
        if depth > MAX_DEPTH {
            return with_first_page(header::lost());
        }

        let is_unread = [self, before].map(|it| header::is_unread(it.first_page()));
        let mut state = if is_unread.contains(&true) {
            with_first_page(header::unread())
        } else {
            with_first_page(header::lost())
        };
        state.replacement = Some(Arc::new(Replacement {
            new,
            page_count,
            before: former,
            depth,
            made: OnceLock::new(),
        }));
        state
    }

    /// Like [`Self::page`], but tries the disk again for a first page that memory lacks.
    pub(crate) fn page_or_stored_first_page(&self, number: u32) -> io::Result<Option<Page>> {
        if number == 1
            && let Some(origin) = self.origin()
        {
            return origin.read().map(Some);
        }
        self.page(number)
    }

    /// The same state, with its real first page in place of the stand-in.
    pub(crate) fn with_stored_first_page(&self, page: Page) -> Self {
        // The version stays. The base lacks the page of a replacement, so that counts as changed.
        let stand_in = self.overlay.get_with_version(1);
        let (_, version) = stand_in.expect("even a blank database has a page");

        let mut state = self.clone();
        state.overlay.insert(1, version, Content::Page(page));
        state.replacement = None;
        state
    }

    /// Makes the page of a replacement before a checkpoint, which would store a stand-in as lost.
    /// Fails only for an error of the system, which may pass.
    pub(crate) fn complete_first_page(&mut self) -> io::Result<()> {
        let Some(replacement) = &self.replacement else {
            return Ok(());
        };

        match replacement.make() {
            Ok(page) => *self = self.with_stored_first_page(page),
            Err(reason) if reason.kind() == ErrorKind::InvalidData => {}
            Err(reason) => return Err(reason),
        }
        Ok(())
    }

    /// Returns true if the first page could not be read. No statement works until it is repaired.
    pub(crate) fn has_lost_first_page(&self) -> bool {
        self.page_in_memory(1).is_some_and(header::is_lost)
    }

    /// `None` if only another member can supply the first page.
    fn origin(&self) -> Option<Origin> {
        if !self.has_lost_first_page() {
            return self.page_in_memory(1).cloned().map(Origin::Memory);
        }
        if let Some(replacement) = &self.replacement {
            return Some(Origin::Replacement(Arc::clone(replacement)));
        }

        match &self.base {
            Some(base) if !self.has_changed(1) => Some(Origin::Disk(Arc::clone(base))),
            _ => None,
        }
    }
}

impl Replacement {
    fn make(&self) -> io::Result<Page> {
        if let Some(page) = self.made.get() {
            return Ok(Page::clone(page));
        }

        let (new, before) = (self.new.read()?, self.before.read()?);
        let page = header::replacing(&new, self.page_count, &before);
        Ok(Page::clone(self.made.get_or_init(|| page)))
    }
}

impl Origin {
    fn read(&self) -> io::Result<Page> {
        match self {
            Self::Memory(page) => Ok(Page::clone(page)),
            Self::Disk(tree) => tree.page(1),
            Self::Replacement(replacement) => replacement.make(),
        }
    }

    fn depth(&self) -> u32 {
        match self {
            Self::Memory(_) | Self::Disk(_) => 0,
            Self::Replacement(replacement) => replacement.depth,
        }
    }
}
