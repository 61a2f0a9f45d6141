//! What raft lends to its owner beyond a callback, and the methods that give it back.
//!
//! Raft passes a request and a function for its end. Until that function runs, raft keeps the
//! entries of the request alive, even if its log drops them. So the disk and the sockets read the
//! entries in place, without a copy.
//!
//! The entries have the lifetime `'static` only in private fields. Each accessor shortens it to a
//! borrow of the loan, and the loan is given back by value.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite_log::Entry;
use dqlite_log::message::Message;
use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

use super::{Consensus, messages};

/// A message that raft wants to send.
pub(crate) struct LentMessage {
    message: Message<'static>,
    loan: Loan<sys::raft_io_cb>,
}

/// Entries that raft wants on the disk.
pub(crate) struct Append {
    first_index: u64,
    entries: LentEntries,
    loan: Loan<sys::raft_io_cb>,
}

/// The entries of an [`Append`]. A write takes a clone, so that it can run while another thread
/// uses raft. The append cannot end before all clones are dropped.
#[derive(Clone)]
pub(crate) struct LentEntries(Arc<[Entry<&'static [u8]>]>);

/// Raft waits for the end of a snapshot's write.
pub(crate) struct SnapshotWrite(Loan<sys::raft_io_cb>);

/// Raft waits for a snapshot that it can send.
pub(crate) struct SnapshotRead(Loan<sys::raft_io_snapshot_get_cb>);

/// How a write has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteResult {
    Stored,
    Failed,
    Canceled,
}

/// Counts the open loans of one raft.
pub(super) struct Lender {
    /// No two rafts of a process have the same id, not even one after the other.
    id: u64,
    open_loans: Cell<usize>,
}

/// A request of raft, and raft's function that takes it back.
struct Loan<F> {
    lender_id: u64,
    request: *mut c_void,
    end: F,
}

// SAFETY: the pointer is only passed back to the raft that has lent it, on that raft's thread.
unsafe impl<F: Send> Send for Loan<F> {}

impl LentMessage {
    pub(crate) const fn message(&self) -> &Message<'_> {
        &self.message
    }

    /// The entries of the message. Most kinds have none.
    pub(crate) fn entries(&self) -> &[Entry<&[u8]>] {
        match &self.message {
            Message::AppendEntries(message) => &message.entries,
            _ => &[],
        }
    }

    /// Keeps only the first entries in the message.
    pub(crate) fn truncate_entries(&mut self, count: usize) {
        if let Message::AppendEntries(message) = &mut self.message {
            message.entries.truncate(count);
        }
    }
}

impl Append {
    pub(crate) const fn first_index(&self) -> u64 {
        self.first_index
    }

    pub(crate) const fn entries(&self) -> &LentEntries {
        &self.entries
    }
}

impl LentEntries {
    pub(crate) fn as_slice(&self) -> &[Entry<&[u8]>] {
        &self.0
    }
}

impl WriteResult {
    const fn code(self) -> c_int {
        match self {
            Self::Stored => 0,
            Self::Failed => sys::RAFT_IOERR,
            Self::Canceled => sys::RAFT_CANCELED,
        }
    }
}

impl<C> Consensus<C> {
    /// Gives back a message that was written or dropped.
    ///
    /// Raft is told that the message was sent, in both cases. That is rule 18 of the driver's
    /// [rules](crate::driver::rules).
    pub(crate) fn return_message(&self, owner: &C, message: LentMessage) {
        let LentMessage { message, loan } = message;
        drop(message);

        let (request, end) = self.lender.take_back(loan);
        // SAFETY: a request of this raft, which ends once. Nothing borrows its entries any more.
        self.call(owner, |_| unsafe { end(request, 0) });
    }

    /// Ends an append. After a failure, raft removes these and all later entries from its log.
    pub(crate) fn finish_append(&self, owner: &C, append: Append, result: WriteResult) {
        let Append {
            mut entries, loan, ..
        } = append;
        let is_last_clone = Arc::get_mut(&mut entries.0).is_some();
        assert!(is_last_clone, "an append ends before its write");
        drop(entries);

        let (request, end) = self.lender.take_back(loan);
        // SAFETY: a request of this raft, which ends once. Nothing borrows its entries any more.
        self.call(owner, |_| unsafe { end(request, result.code()) });
    }

    /// Ends the write of a snapshot. Raft then restores the leader's snapshot, or drops old entries
    /// that its own snapshot has.
    pub(crate) fn finish_snapshot(&self, owner: &C, write: SnapshotWrite, result: WriteResult) {
        let (request, end) = self.lender.take_back(write.0);
        // SAFETY: a request of this raft, which ends once.
        self.call(owner, |_| unsafe { end(request, result.code()) });
    }

    /// Gives raft an empty snapshot. Raft passes it on in a message to the member that needs one.
    pub(crate) fn give_empty_snapshot(&self, owner: &C, read: SnapshotRead) {
        let (request, end) = self.lender.take_back(read.0);
        let snapshot = messages::raw_snapshot(&Description::default());
        // SAFETY: a request of this raft, which ends once. Raft frees the snapshot.
        self.call(owner, |_| unsafe { end(request, snapshot, 0) });
    }
}

impl Lender {
    pub(super) fn new() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            open_loans: Cell::new(0),
        }
    }

    pub(super) const fn has_open_loans(&self) -> bool {
        self.open_loans.get() > 0
    }

    /// # Safety
    /// The arguments are those of one call of `raft_io.send` by the raft of this lender.
    pub(super) unsafe fn lend_message(
        &self,
        request: *mut c_void,
        message: *const sys::raft_message,
        end: sys::raft_io_cb,
    ) -> LentMessage {
        LentMessage {
            // SAFETY: the caller's promise. Raft keeps the entries until `end` runs.
            message: unsafe { messages::read(message) },
            loan: self.lend(request, end),
        }
    }

    /// # Safety
    /// The arguments are those of one call of `raft_io.append` by the raft of this lender.
    pub(super) unsafe fn lend_append(
        &self,
        request: *mut c_void,
        first_index: u64,
        entries: &[sys::raft_entry],
        end: sys::raft_io_cb,
    ) -> Append {
        Append {
            first_index,
            // SAFETY: the caller's promise. Raft keeps the entries until `end` runs.
            entries: LentEntries(unsafe { messages::read_entries(entries) }),
            loan: self.lend(request, end),
        }
    }

    /// # Safety
    /// The arguments are those of one call of `raft_io.snapshot_put` by the raft of this lender.
    pub(super) unsafe fn lend_snapshot_write(
        &self,
        request: *mut c_void,
        end: sys::raft_io_cb,
    ) -> SnapshotWrite {
        SnapshotWrite(self.lend(request, end))
    }

    /// # Safety
    /// The arguments are those of one call of `raft_io.snapshot_get` by the raft of this lender.
    pub(super) unsafe fn lend_snapshot_read(
        &self,
        request: *mut c_void,
        end: sys::raft_io_snapshot_get_cb,
    ) -> SnapshotRead {
        SnapshotRead(self.lend(request, end))
    }

    fn lend<F>(&self, request: *mut c_void, end: F) -> Loan<F> {
        self.open_loans.update(|count| count + 1);
        Loan {
            lender_id: self.id,
            request,
            end,
        }
    }

    fn take_back<F>(&self, loan: Loan<F>) -> (*mut c_void, F) {
        assert_eq!(loan.lender_id, self.id, "the loan is from another raft");
        self.open_loans.update(|count| count - 1);
        (loan.request, loan.end)
    }
}
