//! What a session needs to know of its rows in order to lock them, and to write them again.
//!
//! ```text
//! statement ─► footprint ─► watcher ─► changes ─┬─► locks
//!              its tables   the hook            └─► log ─► replay
//! ```
//!
//! [`table`] reads the keys of a table from the schema, with the help of [`definitions`]. [`names`]
//! turns keys into the names of locks. `execute::row_locks` has the rules that use all this.

pub(super) mod changes;
mod definitions;
pub(super) mod footprint;
pub(super) mod log;
mod names;
pub(super) mod queries;
pub(super) mod table;
pub(super) mod watcher;
