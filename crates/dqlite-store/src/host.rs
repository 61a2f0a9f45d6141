//! What the store asks of the program around it.

/// The node that runs the store. No method is called while the store holds a shared lock.
pub trait Host: Send + Sync + 'static {
    /// [`Store::next_entry`](crate::Store::next_entry) has something.
    fn entry_ready(&self);

    /// While this is false, a transaction that makes a database larger fails with `SQLITE_FULL`.
    /// It is asked for each new page, and must be cheap.
    fn may_grow(&self) -> bool;

    /// Returns true if there is memory to commit a transaction of `bytes`. It is asked now and
    /// then from 1 MiB on. `grows` is true if the transaction makes its database larger.
    fn has_room(&self, bytes: u64, grows: bool) -> bool;
}

/// Ends a waiting or running statement from outside.
pub trait Interrupt: Send + Sync + 'static {
    /// Polled while a statement runs, and every 20 to 200 ms while it waits for the write lock.
    fn is_requested(&self) -> bool;
}
