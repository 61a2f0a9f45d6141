//! The parts that several commands share: the cluster they connect to, exit statuses, output.

pub(crate) mod config_file;
pub(crate) mod confirmation;
pub(crate) mod databases;
pub(crate) mod duration_flags;
pub(crate) mod exit_status;
pub(crate) mod failure;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod retry;
pub(crate) mod target;
pub(crate) mod terminal_text;
