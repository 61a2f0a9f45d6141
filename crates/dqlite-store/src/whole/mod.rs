//! Changes of a whole database, which do not pass through SQLite's file: drop, copy and restore.
//!
//! [`exclusive`] takes the write lock of a database, and commits the one entry that drops or
//! replaces it. [`upload`] collects the pages of a file for such an entry. `vacuum` uploads the
//! compacted copy of a database that is too large for an ordinary VACUUM. [`rewrite`] commits
//! pages with the content that they have already, for a member that has lost them.

pub(crate) mod exclusive;
pub(crate) mod rewrite;
pub(crate) mod upload;
#[cfg(target_os = "linux")]
pub(crate) mod vacuum;
