//! One page of a database: its memory, and the header in the first page.
//!
//! [`pool`] owns the memory of all pages. A [`Page`](pool::Page) is immutable and shared, so
//! states, entries and the block cache hold the same bytes without a copy. [`header`] reads and
//! writes the fields of SQLite's header, which the store keeps in another form than SQLite sees.
//! [`difference`] encodes how a page has changed.

pub(crate) mod difference;
pub(crate) mod header;
pub(crate) mod pool;
