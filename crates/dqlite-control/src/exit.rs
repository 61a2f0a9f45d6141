//! Exit statuses of a node process.
//!
//! A restart may help after a signal, [`DISK_FULL`], [`BUG`] and [`WATCHDOG`], and not after the
//! others.

/// A clean stop, after [`FromNode::Bye`](crate::FromNode::Bye).
pub const CLEAN: i32 = 0;
/// An option is invalid.
pub const CONFIG: i32 = 10;
/// No usable libdqlite was found.
pub const NO_ENGINE: i32 = 11;
/// Another process uses the data directory.
pub const LOCKED: i32 = 12;
/// Another program listens on the address.
pub const ADDRESS_TAKEN: i32 = 13;
/// The data directory is damaged.
pub const DAMAGED: i32 = 14;
/// The data directory belongs to a node with another id or address.
pub const IDENTITY: i32 = 15;
/// The node was removed from the cluster, or left it.
pub const REMOVED: i32 = 16;
/// A certificate or key cannot be used.
pub const TLS: i32 = 17;
/// The disk was full at the start.
pub const DISK_FULL: i32 = 18;
/// An internal error of the node.
pub const BUG: i32 = 70;
/// The watchdog ended the process because raft's thread was stuck.
pub const WATCHDOG: i32 = 75;
