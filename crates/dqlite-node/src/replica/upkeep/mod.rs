//! The background work on a node's files: checks, repairs and sweeps.

mod page_check;
pub(crate) mod page_maintenance;
mod sweep_schedule;
