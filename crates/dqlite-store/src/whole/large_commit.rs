//! Commits a transaction that has spilled: its pages go into a [`Draft`], which then replaces the
//! database.
//!
//! The writer holds the write lock from its first write until the outcome of the swap. So the
//! database is still the state on which the transaction has begun, and no commit is overwritten.

use std::sync::Arc;

use super::draft::Draft;
use super::exclusive::Exclusive;
use crate::commit::changes::LargeChanges;
use crate::commit::outcome::Commit;
use crate::commit::progress::ProgressProbe;
use crate::error::Error;
use crate::format::trailer::Receipt;
use crate::host::{DiskClaim, Interrupt};
use crate::page::pool::PAGE_BYTES;
use crate::store::Shared;

/// A commit that needs many entries. Drop it only at its end, or at that of the leadership: a
/// reference needs its write lock until its outcome.
pub(crate) struct LargeCommit {
    store: Arc<Shared>,
    interrupt: Arc<dyn Interrupt>,
    progress: ProgressProbe,
    changes: LargeChanges,
    /// It goes into the swap, which is the only entry that changes the database.
    receipt: Option<Receipt>,
    sent_bytes: u64,
    /// True if the changes make the database larger.
    grows: bool,
    /// The disk space for the pages that are not sent yet.
    allocation: DiskClaim,
    draft: Draft,
    database: Exclusive,
    /// The next step begins when this has ended.
    awaited: Option<Commit>,
    next: Step,
}

enum Step {
    /// The transaction may have begun on commits that are still on their way.
    AwaitTip,
    AwaitFormerDraft,
    Copy,
    /// Sends the changed pages after this one.
    Send {
        after: u32,
    },
    AwaitPieces,
    Swap,
    /// The swap is on its way.
    RepeatFirstPage,
    /// The swap is committed.
    Finish,
    Ended(Result<(), Error>),
}

impl LargeCommit {
    /// `database` has the write lock under which the changes were made. Nothing is sent yet.
    pub(crate) fn new(
        store: &Arc<Shared>,
        database: Exclusive,
        mut changes: LargeChanges,
        receipt: Option<Receipt>,
        interrupt: Arc<dyn Interrupt>,
        progress: ProgressProbe,
    ) -> Result<Self, Error> {
        changes.forget_base();
        progress.set_replicated(0);

        Ok(Self {
            draft: Draft::lock(store, &*interrupt)?,
            store: Arc::clone(store),
            interrupt,
            progress,
            sent_bytes: 0,
            grows: changes.page_count() > database.page_count(),
            allocation: DiskClaim::default(),
            changes,
            receipt,
            database,
            awaited: None,
            next: Step::AwaitTip,
        })
    }

    /// Takes all steps that need no further commit of raft. Returns true at the end.
    pub(crate) fn advance(&mut self) -> bool {
        while !matches!(self.next, Step::Ended(_)) {
            let outcome = match self.awaited.take() {
                Some(commit) if commit.has_ended() => commit.wait(),
                Some(commit) => {
                    self.awaited = Some(commit);
                    return false;
                }
                None => Ok(()),
            };

            if let Err(error) = self.take_step(outcome) {
                self.next = Step::Ended(Err(error));
            }
        }
        true
    }

    /// Takes all remaining steps.
    pub(crate) fn wait(mut self) -> Result<(), Error> {
        while !self.advance() {
            if let Some(commit) = &self.awaited {
                // The next step looks at the outcome.
                let _ = commit.wait();
            }
        }

        match self.next {
            Step::Ended(result) => result,
            _ => unreachable!("the commit has ended"),
        }
    }

    /// `outcome` is that of the commit that the last step has returned.
    fn take_step(&mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        // Whatever has become of an entry before the swap, the database has not changed by it.
        if outcome.is_err() && !matches!(self.next, Step::RepeatFirstPage | Step::Finish) {
            return Err(Error::NotLeader);
        }

        (self.awaited, self.next) = match self.next {
            Step::AwaitTip => (self.database.last_commit(), Step::AwaitFormerDraft),
            Step::AwaitFormerDraft => (self.draft.last_commit(), Step::Copy),
            Step::Copy => (self.copy()?, Step::Send { after: 1 }),
            Step::Send { after } => self.send_piece(after)?,
            Step::AwaitPieces => (self.draft.last_commit(), Step::Swap),
            Step::Swap => (Some(self.swap()?), Step::RepeatFirstPage),
            Step::RepeatFirstPage => {
                outcome?;
                self.database.publish_rowids();
                (self.database.repeat_first_page(), Step::Finish)
            }
            Step::Finish => (None, Step::Ended(Ok(()))),
            Step::Ended(_) => unreachable!("no step follows the end"),
        };
        Ok(())
    }

    fn copy(&mut self) -> Result<Option<Commit>, Error> {
        let host = &self.store.host;
        host.check_members().map_err(Error::Members)?;

        // A checkpoint stores the pages that the database has only in memory for the draft, too.
        let bytes = self.changes.bytes() + self.database.unstored_bytes();
        self.allocation = host.allocate_draft(bytes, self.grows)?;

        self.draft.copy(&self.database)
    }

    fn send_piece(&mut self, after: u32) -> Result<(Option<Commit>, Step), Error> {
        self.pause()?;

        let mut pages = Vec::new();
        let mut last = after;
        while pages.len() < self.draft.piece_pages()
            && let Some(number) = self.changes.next_after(last)
        {
            let page = self.changes.written_page(number)?;
            pages.push((number, page.expect("the page was written")));
            last = number;
        }

        let (first_page, next) = match self.changes.next_after(last) {
            Some(_) => (None, Step::Send { after: last }),
            None => (Some(self.changes.first_page().clone()), Step::AwaitPieces),
        };
        let piece_bytes = (pages.len() * PAGE_BYTES) as u64;
        self.sent_bytes += piece_bytes;
        self.progress.set_replicated(self.sent_bytes);

        // In the other order, another transaction could take the room while the piece waits for it.
        let awaited = self.draft.append(pages, first_page, self.grows)?;
        self.allocation.shrink(piece_bytes);
        Ok((awaited, next))
    }

    fn swap(&self) -> Result<Commit, Error> {
        self.pause()?;

        // Members may have come during the transfer.
        self.store.host.check_members().map_err(Error::Members)?;
        self.draft.swap_into(&self.database, self.receipt.clone())
    }

    /// Lets checkpoints and followers keep up. A cancellation takes effect only here.
    fn pause(&self) -> Result<(), Error> {
        self.store.host.pace_draft(&*self.interrupt);
        if self.interrupt.is_requested() {
            return Err(Error::Interrupted);
        }
        Ok(())
    }
}
