//! Pages of which memory has only a difference.
//!
//! Raft's thread cannot wait for the old page of a difference. If that page is only on the disk,
//! the difference goes into the overlay as it is. Later differences of the page form a *chain*:
//!
//! ```text
//! overlay ─► difference 3 ─► difference 2 ─► difference 1 ─► the page in the base
//! ```
//!
//! The first reader or checkpoint *resolves* a difference: it reads the old page, applies the
//! chain, and compares the checksum. All states that share the difference then have the page.
//!
//! A chain does not name its base, so it keeps no old tree from a sweep. The base of any state with
//! the chain will do. A checkpoint resolves the newest difference that its state has, so a walk
//! from a later one ends there, and never applies a difference to a base that has it already.

use std::io::{self, ErrorKind};
use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dqlite_log::snapshot::Progress;

use super::{Content, State};
use crate::disk::{Block, Link, PAGE_WORK, Tree, TreePosition, page_checksum};
use crate::page::difference::{Difference, Encoding};
use crate::page::header;
use crate::page::pool::{Page, PageBuffer};
use crate::sync::lock;

/// The memory of an unresolved difference, without its bytes.
pub(crate) const OVERHEAD_BYTES: u64 = 128;
/// The number of rounds of repairs in a row after which a read error of an old page is damage.
const LASTING_ROUNDS: u64 = 8;
/// A checkpoint may rest after it has resolved this many differences.
const STEP_DIFFERENCES: usize = 16;

/// What an entry does to one page.
pub(crate) enum PageChange<'a> {
    Whole(Page),
    /// The difference to the old page, and the checksum of the result.
    Difference(Difference<'a>, u64),
}

/// Set for good by the first difference with a wrong checksum. Repairs then look for such pages.
pub(crate) type MismatchAlarm = Arc<AtomicBool>;

/// A difference that was not applied when it arrived.
pub(super) struct Unresolved {
    encoding: Encoding,
    bytes: Box<[u8]>,
    /// The checksum of the resulting page.
    pub(super) checksum: u64,
    /// Raft's thread takes this lock, so nobody holds it during a read.
    source: Mutex<Source>,
    chain: Arc<Chain>,
}

/// Where the page of a difference comes from.
#[derive(Clone)]
enum Source {
    /// The old page is that of the state's base.
    Base,
    /// The old page is the result of this difference.
    Earlier(Arc<Unresolved>),
    /// The old page was in memory, and was not the right one.
    Mismatch,
    /// The difference has been resolved to this page.
    Resolved(Page),
}

/// What all differences of a chain share.
struct Chain {
    has_mismatch: AtomicBool,
    /// The numbers of the last rounds of repairs in a row that could not read the old page.
    failed_rounds: Mutex<Range<u64>>,
    alarm: MismatchAlarm,
}

impl State {
    /// The state after an entry with differences, which has each page at most once. The call does
    /// not touch the disk. A page with a wrong checksum is damaged in the result.
    pub(crate) fn with_changes<'a>(
        &self,
        changes: impl Iterator<Item = (u32, PageChange<'a>)>,
        page_count: u32,
        alarm: &MismatchAlarm,
    ) -> Self {
        let contents = changes.map(|(number, change)| match change {
            PageChange::Whole(page) => (number, Content::Page(page)),
            PageChange::Difference(difference, checksum) => {
                (number, self.changed(number, difference, checksum, alarm))
            }
        });
        self.with_contents(contents, page_count)
    }

    /// The same state with whole pages, for a checkpoint. Also returns the pages that are lost.
    /// Those have [a stand-in](header::lost), so the result is only good for the page file. Their
    /// links keep the checksum, by which a member that catches up can prove its own copy.
    ///
    /// Fails for an error of the system, which may pass. The checkpoint must not be written then,
    /// because it would replace the log, and only the log has the difference.
    pub(crate) fn resolved(&self, progress: &mut Progress<'_>) -> io::Result<(Self, Vec<Block>)> {
        let mut state = self.clone();
        let mut lost = Vec::new();

        for (nth, (number, version, unresolved)) in (1_usize..).zip(self.differences()) {
            progress.add(1);
            if nth.is_multiple_of(STEP_DIFFERENCES) {
                progress.rest();
            }

            let page = match unresolved.resolve(number, self.base.as_deref()) {
                Ok(page) => page,
                Err(reason) if reason.kind() == ErrorKind::InvalidData => {
                    lost.push(Block {
                        position: TreePosition::of_page(number),
                        link: Link::of_checksum(unresolved.checksum),
                    });
                    header::lost()
                }
                Err(reason) => return Err(reason),
            };
            state.overlay.insert(number, version, Content::Page(page));
        }
        Ok((state, lost))
    }

    /// The progress that a checkpoint of this state counts in all.
    pub(crate) fn checkpoint_work(&self) -> u64 {
        let mut work = 0;
        self.overlay
            .visit_newer(self.base_version, |_, _, content| match content {
                Content::Page(_) => work += PAGE_WORK,
                Content::Unresolved(_) => work += 1 + PAGE_WORK,
            });
        work
    }

    /// Fails for the first difference that cannot be resolved. This reads the old pages of all, so
    /// that the repairs learn of all damage at once.
    pub fn check_differences(&self) -> io::Result<()> {
        match self.unresolvable_pages().first() {
            Some(number) => self.page(*number).map(drop),
            None => Ok(()),
        }
    }

    /// The pages whose differences cannot be resolved. This reads their old pages.
    pub fn unresolvable_pages(&self) -> Vec<u32> {
        let mut numbers = Vec::new();
        for (number, _, unresolved) in self.differences() {
            if unresolved.resolve(number, self.base.as_deref()).is_err() {
                numbers.push(number);
            }
        }
        numbers
    }

    /// Returns true if memory has a changed page whose old content is damaged on the disk. The log
    /// may then not be able to make that page again. This reads the old pages of all such changes.
    pub fn has_only_copy_of_a_page(&self) -> bool {
        let Some(base) = &self.base else {
            return false;
        };

        let mut numbers = Vec::new();
        self.overlay
            .visit_newer(self.base_version, |number, _, content| match content {
                Content::Unresolved(unresolved) if unresolved.page().is_none() => {}
                Content::Page(_) | Content::Unresolved(_) => numbers.push(number),
            });
        !base.has_intact_pages(&numbers)
    }

    /// Returns true if this page is only known by a difference that nobody has resolved.
    pub(crate) fn has_unresolved(&self, number: u32) -> bool {
        matches!(self.overlay.get(number), Some(Content::Unresolved(it)) if it.page().is_none())
    }

    /// Resolves a difference from any version of its page since the checkpoint. Returns false if
    /// the checksum refutes the result. All states that share the difference gain the page.
    pub(crate) fn resolve_with(&self, number: u32, version: &Page) -> bool {
        let Some(Content::Unresolved(newest)) = self.overlay.get(number) else {
            return false;
        };

        // The walk ends at the difference that has made this version. Without one, the version can
        // only be the old page.
        let checksum = page_checksum(number, version);
        let mut newest_first = Vec::new();
        let mut next = Some(Arc::clone(newest));
        while let Some(difference) = next.filter(|it| it.checksum != checksum) {
            next = difference.earlier();
            newest_first.push(difference);
        }

        newest.complete(number, version, &newest_first).is_some()
    }

    /// The pages whose differences are known to give a wrong checksum.
    pub(crate) fn mismatched_pages(&self) -> Vec<u32> {
        let mut numbers = Vec::new();
        for (number, _, unresolved) in self.differences() {
            let has_mismatch = unresolved.chain.has_mismatch.load(Ordering::Relaxed);
            if has_mismatch && unresolved.page().is_none() {
                numbers.push(number);
            }
        }
        numbers
    }

    /// Returns true if a read of this page needs the base.
    pub(crate) fn needs_stored_page(&self, number: u32) -> bool {
        match self.overlay.get(number) {
            Some(Content::Unresolved(unresolved)) => unresolved.page().is_none(),
            _ => !self.has_changed(number),
        }
    }

    /// Records that this round of repairs could not read the stored block in this position.
    ///
    /// Without this count, a bad sector below a difference would stop the checkpoints of all
    /// databases for as long as no peer supplies the page.
    pub(crate) fn count_failed_round(&self, round: u64, position: TreePosition) {
        for (number, _, unresolved) in self.differences() {
            if position.covers(TreePosition::of_page(number)) {
                // The copies of a database share their chains, so a round can come here twice.
                let mut failed = lock(&unresolved.chain.failed_rounds);
                let first = if round > failed.end {
                    round
                } else {
                    failed.start
                };
                *failed = first..round + 1;
            }
        }
    }

    /// The number, the version and the difference of each page that has arrived unresolved.
    fn differences(&self) -> Vec<(u32, u64, &Arc<Unresolved>)> {
        let mut found = Vec::new();
        self.overlay
            .visit_newer(self.base_version, |number, version, content| {
                if let Content::Unresolved(unresolved) = content {
                    found.push((number, version, unresolved));
                }
            });
        found
    }

    /// The content of a page after a difference.
    fn changed(
        &self,
        number: u32,
        difference: Difference<'_>,
        checksum: u64,
        alarm: &MismatchAlarm,
    ) -> Content {
        let apply_now = |old: &Page| match apply(number, old, [difference], checksum) {
            Some(page) => Source::Resolved(page),
            None => Source::Mismatch,
        };
        let source = match self.overlay.get(number) {
            Some(Content::Page(old)) => apply_now(old),
            Some(Content::Unresolved(earlier)) => match earlier.page() {
                Some(old) => apply_now(&old),
                None => Source::Earlier(Arc::clone(earlier)),
            },
            None if number <= self.page_count => Source::Base,
            None => Source::Mismatch,
        };

        let chain = match &source {
            Source::Resolved(page) => return Content::Page(Page::clone(page)),
            Source::Earlier(earlier) => Arc::clone(&earlier.chain),
            Source::Base | Source::Mismatch => Arc::new(Chain {
                has_mismatch: AtomicBool::new(false),
                failed_rounds: Mutex::default(),
                alarm: Arc::clone(alarm),
            }),
        };
        if matches!(source, Source::Mismatch) {
            chain.report_mismatch();
        }

        Content::Unresolved(Arc::new(Unresolved {
            encoding: difference.encoding,
            bytes: difference.bytes.into(),
            checksum,
            source: Mutex::new(source),
            chain,
        }))
    }
}

impl Unresolved {
    /// Makes the page. `base` is that of the state which has this difference.
    pub(super) fn resolve(self: &Arc<Self>, number: u32, base: Option<&Tree>) -> io::Result<Page> {
        // The walk ends at the newest content that is known as a whole.
        let mut newest_first = Vec::new();
        let mut next = Arc::clone(self);
        let old = loop {
            let source = lock(&next.source).clone();
            match (source, base) {
                (Source::Resolved(page), _) => break page,
                (Source::Earlier(earlier), _) => {
                    newest_first.push(mem::replace(&mut next, earlier));
                }
                (Source::Base, Some(base)) => {
                    newest_first.push(next);
                    break self.read_old_page(number, base)?;
                }
                (Source::Base | Source::Mismatch, _) => return Err(self.mismatch(number)),
            }
        };
        if newest_first.is_empty() {
            return Ok(old);
        }

        self.complete(number, &old, &newest_first)
            .ok_or_else(|| self.mismatch(number))
    }

    /// Applies differences to an older page, and keeps the result if it has the right checksum.
    fn complete(&self, number: u32, old: &Page, newest_first: &[Arc<Self>]) -> Option<Page> {
        let differences = newest_first.iter().rev().map(|it| Difference {
            encoding: it.encoding,
            bytes: &it.bytes,
        });
        let page = apply(number, old, differences, self.checksum)?;

        // The earlier differences are freed without the lock.
        let resolved = Source::Resolved(Page::clone(&page));
        let _earlier = mem::replace(&mut *lock(&self.source), resolved);
        Some(page)
    }

    fn earlier(&self) -> Option<Arc<Self>> {
        match &*lock(&self.source) {
            Source::Earlier(earlier) => Some(Arc::clone(earlier)),
            _ => None,
        }
    }

    /// The page, if somebody has resolved it.
    fn page(&self) -> Option<Page> {
        match &*lock(&self.source) {
            Source::Resolved(page) => Some(Page::clone(page)),
            _ => None,
        }
    }

    fn read_old_page(&self, number: u32, base: &Tree) -> io::Result<Page> {
        let failed = lock(&self.chain.failed_rounds).clone();
        let is_lasting = failed.end - failed.start >= LASTING_ROUNDS;
        match base.page(number) {
            Err(reason) if is_lasting => Err(io::Error::new(ErrorKind::InvalidData, reason)),
            read => read,
        }
    }

    /// Asks for a repair, and returns the error for the reader.
    fn mismatch(&self, number: u32) -> io::Error {
        self.chain.report_mismatch();

        let text = format!("page {number} is damaged: it differs from the page of the leader");
        io::Error::new(ErrorKind::InvalidData, text)
    }

    /// Takes the earlier difference out of the chain.
    fn unlink(&self) -> Option<Arc<Self>> {
        match mem::replace(&mut *lock(&self.source), Source::Base) {
            Source::Earlier(earlier) => Some(earlier),
            _ => None,
        }
    }
}

impl Chain {
    fn report_mismatch(&self) {
        self.has_mismatch.store(true, Ordering::Relaxed);
        self.alarm.store(true, Ordering::Relaxed);
    }
}

impl Drop for Unresolved {
    /// A hot page has a chain of 100,000 differences, so a recursion would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.unlink();
        while let Some(earlier) = next.and_then(Arc::into_inner) {
            next = earlier.unlink();
        }
    }
}

/// Applies differences in order. Returns `None` unless the result has this checksum.
pub(crate) fn apply<'a>(
    number: u32,
    old: &Page,
    differences: impl IntoIterator<Item = Difference<'a>>,
    checksum: u64,
) -> Option<Page> {
    let mut page = PageBuffer::clone(old);
    for difference in differences {
        difference.apply_to(&mut page)?;
    }
    (page_checksum(number, &page) == checksum).then(|| Page::new(page))
}
