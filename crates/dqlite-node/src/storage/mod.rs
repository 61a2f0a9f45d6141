//! The data directory: its lock, its files and the check of raft's files.

pub(crate) mod aside;
pub mod convert;
pub(crate) mod damaged_data;
pub mod data_dir;
pub(crate) mod diverged_data;
pub(crate) mod format_mark;
pub(crate) mod former_data;
pub mod inspection;
pub(crate) mod interrupted_copy;
pub(crate) mod last_copy;
pub(crate) mod lock;
pub mod raft_log;
pub(crate) mod replay;
pub(crate) mod revocation_file;
pub(crate) mod unfinished_restore;
pub(crate) mod whole_pages;

pub use dqlite_client::internal::info_yaml;
