//! What the first run of a concurrent transaction keeps for its second run.
//!
//! Such a transaction writes to private pages without the write lock. At its end, its session takes
//! the lock, discards the pages, and runs the statements again. The second run must be able to give
//! the same replies. So [`rowids`] reserves the ids of the first run, and [`inputs`] records the
//! clock and the random values.
//!
//! This folder only keeps the accounts. The parts that talk to SQLite lie above it:
//! [`view`](crate::sqlite::view) has the private pages,
//! [`rowid_supply`](crate::connection::rowid_supply) hands out the ids, and
//! [`upgrade`](crate::connection::upgrade) opens the transaction again on the tip.

pub(crate) mod inputs;
pub(crate) mod rowids;
