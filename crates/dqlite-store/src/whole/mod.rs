//! Changes that replace a whole database: drop, copy, restore, and the commit of a large
//! transaction.
//!
//! [`exclusive`] takes the write lock of a database, and commits the one entry that drops or
//! replaces it. A [`draft`] collects more pages than such an entry can have. [`upload`] fills a
//! draft from a file, and [`large_commit`] from a transaction. [`rewrite`] commits pages with the
//! content that they have already, for a member that has lost them.

mod draft;
pub(crate) mod exclusive;
pub(crate) mod large_commit;
pub(crate) mod rewrite;
pub(crate) mod upload;
