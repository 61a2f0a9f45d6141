//! What the store asks of the program around it.

use std::time::Duration;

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

    /// Changes the memory that is granted to the statements of one session. Returns false if the
    /// session may not have that much. A smaller grant is never refused.
    fn resize_grant(&self, _old_bytes: u64, _new_bytes: u64) -> bool {
        true
    }
}

/// Ends a waiting or running statement from outside.
pub trait Interrupt: Send + Sync + 'static {
    /// Polled very often while a statement runs, so the call must be cheap. A statement that waits
    /// for the write lock polls every 20 to 150 ms.
    fn is_requested(&self) -> bool;

    /// Returns true if the requested interrupt may roll back the transaction around a query.
    fn allows_rollback(&self) -> bool {
        false
    }

    /// The statement has waited for the write lock for this time.
    fn waited_for_lock(&self, _time: Duration) {}

    /// The running statement has crashed, and the process ends after this call. Another thread
    /// makes the call, so it must not wait for a lock.
    fn crashed(&self) {}
}
