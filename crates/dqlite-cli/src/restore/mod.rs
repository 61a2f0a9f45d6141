//! Restores backups.

#[cfg_attr(not(target_os = "linux"), path = "no_new_node.rs")]
pub(crate) mod new_node;
