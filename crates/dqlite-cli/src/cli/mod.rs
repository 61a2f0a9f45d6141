//! The parts that several commands share: the cluster they connect to, exit statuses, output.

pub(crate) mod command_line;
pub(crate) mod config_file;
pub(crate) mod confirmation;
pub(crate) mod documentation;
pub(crate) mod exit_status;
pub(crate) mod report;
pub(crate) mod target;
pub(crate) mod terminal_text;
