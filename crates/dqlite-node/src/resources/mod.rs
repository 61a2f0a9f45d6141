//! Watches and limits the node's use of memory and disk.

pub(crate) mod disk_health;
pub(crate) mod memory_budget;
pub(crate) mod memory_limit;
pub(crate) mod request_budget;
pub(crate) mod system_memory;
