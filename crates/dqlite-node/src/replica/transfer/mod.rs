//! Brings snapshots and pages from one member to another.

mod download_progress;
pub(crate) mod page_transfer;
pub(crate) mod snapshot_transfer;
