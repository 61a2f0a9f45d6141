//! SQLite databases as immutable pages, in the formats of dqlite.
//!
//! The [`Store`] is the state machine of a node. It knows nothing of raft or the network: it hands
//! out entries, and is told which ones are committed.
//!
//! ```text
//! Connection ─► view of one state ─► Store ── next_entry ─► raft
//!                                      ▲──── apply, restore ──┘
//! ```
//!
//! A [`State`] is an immutable list of pages. Readers, snapshots and backups hold one, and hinder
//! nobody. Each database has a *committed* state, which readers see, and a *tip*, which also has
//! the transactions that raft has not committed yet. The one writer sees the tip.
//!
//! A commit moves the tip and passes the write lock on at once. All transactions that end while an
//! entry is on its way form the next entry. No client hears the end of a transaction before all
//! that it has seen is committed. If leadership ends, the tip is lost, and so are the connections
//! that may have seen it.

mod authorizer;
mod commit;
mod commit_delay;
mod connection;
mod database;
mod error;
mod exclusive;
mod format;
mod functions;
mod header;
mod host;
mod invariant;
mod limits;
mod page_cache;
mod page_pool;
mod read_set;
mod readers;
mod schema_guard;
mod state;
mod store;
mod sync;
mod transaction;
mod upgrade;
mod upload;
mod vfs;
mod view;
mod watchers;
mod write_lock;

pub use rusqlite;

pub use crate::authorizer::{Action, ClientAuthorizer};
pub use crate::connection::Connection;
pub use crate::database::Watch;
pub use crate::error::Error;
pub use crate::exclusive::{IfExists, Target, Transfer};
pub use crate::format::FormatError;
pub use crate::format::entry::{Entry, check_entry, is_portable};
pub use crate::format::snapshot::Snapshot;
pub use crate::functions::{add_functions, built_in_function};
pub use crate::host::{Host, Interrupt};
#[cfg(target_os = "linux")]
pub use crate::limits::temporary_file::set_data_directory;
pub use crate::limits::{THREAD_STACK_BYTES, Violation, has_violation};
pub use crate::page_pool::{prepare_blocks_with, release_free_pages, with_prefaulting};
pub use crate::readers::Access;
pub use crate::state::{PAGE_BYTES, State};
pub use crate::store::{Settings, Statistics, Store};
pub use crate::transaction::MAX_TRANSACTION_BYTES;
pub use crate::upload::Upload;
pub use crate::vfs::change_counts::{ChangeCounts, Counts};
#[cfg(target_os = "linux")]
pub use crate::vfs::crash::report_crashes;
pub use crate::vfs::extensions::{extension_names, load_extensions};
#[cfg(target_os = "linux")]
pub use crate::vfs::preupdate::{Preupdate, PreupdateHook, RowImage};
pub use crate::view::Ending;

/// The version of the linked SQLite, such as `3.53.4`.
pub fn sqlite_version() -> &'static str {
    rusqlite::version()
}
