//! What the store asks of the program around it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{io, mem};

use dqlite_log::File;

use crate::error::Error;
use crate::state::State;

/// The node that runs the store. No method is called while the store holds a shared lock.
pub trait Host: Send + Sync + 'static {
    /// [`Store::next_entry`](crate::Store::next_entry) has something.
    fn entry_ready(&self);

    /// While this is false, a transaction that makes a database larger fails with `SQLITE_FULL`.
    /// The store asks for each new page, so the call must be cheap.
    fn may_grow(&self) -> bool;

    /// Returns true if there is memory to commit a transaction of `bytes`. The store asks now and
    /// then from 1 MiB on. `grows` is true if the transaction makes its database larger.
    fn has_room(&self, bytes: u64, grows: bool) -> bool;

    /// The host's wait for the end of all transactions, from its start until new ones may begin;
    /// see [`Connection::defer_to_drain`](crate::Connection::defer_to_drain).
    fn drain(&self) -> Option<TimedWait> {
        None
    }

    /// Grants more memory to the statements of one session. Returns false if the session may not
    /// have that much. The host may wait for other sessions to return theirs.
    fn grow_grant(&self, _request: &GrantRequest<'_>) -> bool {
        true
    }

    /// Lets a grant grow that a statement can do without. Returns false at once, unless the host
    /// has memory to spare.
    fn lend_memory(&self, _old_bytes: u64, _new_bytes: u64) -> bool {
        false
    }

    /// Takes a part of a grant back, or all of it.
    fn shrink_grant(&self, _old_bytes: u64, _new_bytes: u64) {}

    /// Lets the allocation of a transaction grow to `bytes`, if the disks have room for its entry
    /// and its checkpoint. The store asks for each written page, so the usual call must be cheap.
    fn claim_disk_space(
        &self,
        _claim: &mut DiskClaim,
        _bytes: u64,
        _grows: bool,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// The same for a piece of a draft. The draft has allocated that space already, so the
    /// allocations of drafts must not count against it.
    fn allocate_piece(&self, bytes: u64, grows: bool) -> Result<DiskClaim, Error> {
        let mut allocation = DiskClaim::default();
        self.claim_disk_space(&mut allocation, bytes, grows)?;
        Ok(allocation)
    }

    /// Measures the disk, and returns how many more bytes the page file can take.
    fn measure_page_file_room(&self) -> u64 {
        u64::MAX
    }

    /// Returns true if this many bytes can move to the page file, and the data can still grow
    /// there. Raft's thread asks too, so the call must not touch the disk.
    fn may_begin_page_file(&self, _bytes: u64) -> bool {
        true
    }

    /// The largest transaction that the disks admit now, if it makes no database larger.
    fn transaction_room_bytes(&self) -> u64 {
        u64::MAX
    }

    /// While this is true, the page file keeps no free slots for later checkpoints.
    fn lacks_disk_space(&self) -> bool {
        false
    }

    /// Shows the states of the snapshot on the disk, and the state of a database after each entry
    /// after that snapshot, whether it is committed or not.
    fn replay_log(&self, _visit: &mut dyn FnMut(&[u8], &State)) -> io::Result<()> {
        Ok(())
    }

    /// Keeps a state durably outside the store. A snapshot is about to replace that state, which
    /// may have the last copy of some pages.
    fn set_aside(&self, _database: &[u8], _state: &State) -> io::Result<()> {
        Ok(())
    }

    /// Fails unless each member can apply a reference. The reason begins with the member. The call
    /// may wait for the network.
    fn check_members(&self) -> Result<(), String> {
        Ok(())
    }

    /// An empty file without a name, for the pages of a large transaction.
    fn create_spill_file(&self) -> io::Result<Box<dyn File>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// A disk has failed to write a temporary file, or to return its bytes.
    fn temporary_file_failed(&self, _reason: &io::Error) {}

    /// Fails if the disk of this node cannot take a draft with this many new pages, beside the
    /// spill.
    fn check_own_room_for_draft(&self, _bytes: u64, _grows: bool) -> Result<(), Error> {
        Ok(())
    }

    /// The same for this node and a majority of the voters.
    fn check_room_for_draft(&self, _bytes: u64, _grows: bool) -> Result<(), Error> {
        Ok(())
    }

    /// Makes that check, and allocates the space. Other large transactions cannot have it.
    fn allocate_draft(&self, bytes: u64, grows: bool) -> Result<DiskClaim, Error> {
        self.check_room_for_draft(bytes, grows)?;
        Ok(DiskClaim::default())
    }

    /// Waits while the next piece of a draft would take the room of small commits, or would leave a
    /// follower behind. The wait has a deadline, and ends with the interrupt.
    fn pace_draft(&self, _interrupt: &dyn Interrupt) {}
}

/// What a session asks of [`Host::grow_grant`].
pub struct GrantRequest<'a> {
    /// The grant that the session has.
    pub old_bytes: u64,
    /// The grant that it needs.
    pub new_bytes: u64,
    /// What it has from [`Host::lend_memory`]. That does not return while the session waits.
    pub borrowed_bytes: u64,
    /// True if its statement writes, or is part of a transaction that has written.
    pub is_writing: bool,
    /// Returns false once the statement must not wait any longer.
    pub may_wait: &'a dyn Fn() -> bool,
}

/// A wait that fails at its end: that of a writer for the lock, or a drain.
#[derive(Clone, Copy, Debug)]
pub struct TimedWait {
    /// When the wait has begun.
    pub start: Instant,
    /// How long it may last.
    pub timeout: Duration,
}

/// An allocation of disk space, for the pages that have not reached the log yet. It counts in a sum
/// until it is dropped, so that two transactions are not admitted to the same free space.
#[derive(Debug, Default)]
pub struct DiskClaim {
    sum: Option<Arc<AtomicU64>>,
    bytes: u64,
    /// The allocations of the later transactions in the same entry.
    merged: Vec<Self>,
}

impl DiskClaim {
    /// Lets the allocation count with this size, in this sum only. Returns the rest of the sum.
    pub fn resize(&mut self, sum: &Arc<AtomicU64>, bytes: u64) -> u64 {
        if !self.sum.as_ref().is_some_and(|own| Arc::ptr_eq(own, sum)) {
            *self = Self {
                sum: Some(Arc::clone(sum)),
                bytes: 0,
                merged: Vec::new(),
            };
        }

        // The sum wraps, so this also subtracts.
        let before = sum.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        before - mem::replace(&mut self.bytes, bytes)
    }

    /// Gives back so many bytes, or all that are left.
    pub fn shrink(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        if let Some(sum) = &self.sum {
            sum.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Takes over the allocation of a transaction that joins the same entry.
    pub(crate) fn merge(&mut self, other: Self) {
        self.merged.push(other);
    }
}

impl Drop for DiskClaim {
    fn drop(&mut self) {
        if let Some(sum) = &self.sum {
            sum.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// Ends a waiting or running statement from outside.
pub trait Interrupt: Send + Sync + 'static {
    /// Polled very often while a statement runs, so the call must be cheap. A statement that waits
    /// for the write lock polls every 20 to 150 ms.
    fn is_requested(&self) -> bool;

    /// SQLite has run a hundred instructions. The call must be cheap, but may let the statement
    /// wait for its turn.
    fn note_progress(&self) {}

    /// Returns true if the requested interrupt may roll back the transaction around a query.
    fn allows_rollback(&self) -> bool {
        false
    }

    /// The time after which a statement is interrupted, if that is known.
    fn time_limit(&self) -> Option<Duration> {
        None
    }

    /// Returns true if the statement only shows that a client is alive, as the renewal of a lease
    /// does. Its wait for the write lock is not reported: no program waits for the statement, and
    /// the lock's holder is often that same client, as during a migration.
    fn is_renewal(&self) -> bool {
        false
    }

    /// The statement has waited for the write lock for this time.
    fn waited_for_lock(&self, _time: Duration) {}

    /// The running statement has crashed, and the process ends after this call. Another thread
    /// makes the call, so it must not wait for a lock.
    fn crashed(&self) {}
}
