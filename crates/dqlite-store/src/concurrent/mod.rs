//! What a concurrent transaction needs from the store.
//!
//! Such a transaction writes to private pages without the write lock. At its end, its session takes
//! the lock, discards the pages, and runs the statements again. The second run must be able to give
//! the same replies, so it gets the rowids, the clock and the random values of the first run.

pub(crate) mod inputs;
pub(crate) mod private_pages;
pub(crate) mod uses;
