//! The memory and the structures that this crate shares with libdqlite.

mod crash_trace;
pub(crate) mod heap;
pub(crate) mod memory;
pub(crate) mod messages;
