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
//! A [`State`] is an immutable list of pages: those in memory, over a checkpoint in the
//! [`PageFile`] if the data is large. Readers, snapshots and backups hold one, and hinder
//! nobody. Each database has a *committed* state, which readers see, and a *tip*, which also has
//! the transactions that raft has not committed yet. The one writer sees the tip.
//!
//! A commit moves the tip and passes the write lock on at once. All transactions that end while an
//! entry is on its way form the next entry. No client hears the end of a transaction before all
//! that it has seen is committed. If leadership ends, the tip is lost, and so are the connections
//! that may have seen it.

mod checkpoint;
mod commit;
mod concurrent;
mod connection;
mod disk;
mod error;
mod format;
mod host;
mod invariant;
mod page;
mod sqlite;
mod state;
mod store;
mod sync;
mod whole;

pub use rusqlite;

pub use crate::checkpoint::catch_up::{BlockRequest, FetchBlocks, MAX_REQUESTED_BLOCKS};
pub use crate::checkpoint::inspect_snapshot;
pub use crate::checkpoint::repair::{CheckPosition, Damage};
pub use crate::commit::database::Watch;
pub use crate::commit::pending::PendingCommit;
pub use crate::commit::transaction::MAX_TRANSACTION_BYTES;
pub use crate::commit::write_lock::LockProbe;
pub use crate::concurrent::inputs::Inputs;
pub use crate::connection::Connection;
pub use crate::connection::rowid_supply::{
    ConcurrentRegistration, NewRows, ROWID_FUNCTION, ReservedRowids, RowidClaim, RowidSupply,
};
pub use crate::connection::upgrade::Restart;
pub use crate::disk::PageFile;
pub use crate::error::{Error, in_database};
pub use crate::format::FormatError;
pub use crate::format::entry::{Entry, check_entry, is_portable};
pub use crate::format::snapshot::Snapshot;
pub use crate::host::{Host, Interrupt};
pub use crate::page::pool::{
    PAGE_BYTES, Page, PageBuffer, prepare_chunks_with, release_free_pages,
};
pub use crate::sqlite::authorizer::{Action, ClientAuthorizer};
pub use crate::sqlite::functions::{add_functions, built_in_function, is_own_function};
#[cfg(target_os = "linux")]
pub use crate::sqlite::limits::temporary_file::set_data_directory;
pub use crate::sqlite::limits::{THREAD_STACK_BYTES, Violation, has_violation};
pub use crate::sqlite::uses::Use;
pub use crate::sqlite::vfs::change_counts::{ChangeCounts, Counts};
#[cfg(target_os = "linux")]
pub use crate::sqlite::vfs::crash::report_crashes;
pub use crate::sqlite::vfs::extensions::{extension_names, load_extensions};
#[cfg(target_os = "linux")]
pub use crate::sqlite::vfs::preupdate::{Preupdate, PreupdateHook, RowImage};
pub use crate::state::State;
pub use crate::store::{Access, Settings, Statistics, Store};
pub use crate::whole::exclusive::{IfExists, TargetDatabase, Transfer};
pub use crate::whole::upload::Upload;

/// The version of the linked SQLite, such as `3.53.4`.
pub fn sqlite_version() -> &'static str {
    rusqlite::version()
}
