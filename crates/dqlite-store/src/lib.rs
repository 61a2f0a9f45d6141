//! SQLite databases as immutable pages, in the formats of dqlite.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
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
//!
//! # The source
//!
//! A module imports only those above it in this table. Each folder's header says more.
//!
//! | module | has |
//! | --- | --- |
//! | `page` | the memory of pages, their differences, and SQLite's header |
//! | `disk` | the page file: trees of blocks, and the sweep |
//! | `state` | immutable states, and how they differ |
//! | `format` | the bytes of entries and of snapshots |
//! | `concurrent` | the rowids and inputs that a concurrent transaction keeps |
//! | `commit` | the write lock, row locks, the tip, and the commit groups on their way to raft |
//! | `doubt` | the entries that a follower has received and not applied, and their previews |
//! | `store` | all databases, as raft's state machine |
//! | `checkpoint` | writing, loading, fetching and repairing checkpoints |
//! | `whole` | drop, copy, restore and large commits, which replace a whole database |
//! | `sqlite` | all that SQLite calls: the file system, limits and functions |
//! | `connection` | what a session calls |
//!
//! # Locks
//!
//! A thread takes these locks in this order:
//!
//! 1. The view of its connection. Only that connection uses it, so the thread may wait under it.
//! 2. The write lock of a database. It is a queue, and each wait for it has a timeout.
//! 3. The announced entries of the store, and then its catalog.
//! 4. The versions of one database.
//! 5. The mutex of the write lock's queue, and then that of its rowids. That of its row locks is
//!    held alone.
//!
//! Raft's thread takes neither 1 nor 2, and nobody waits or reads the disk under the others.
//! The page file has its own order: the sweep's lock, the writer's lock, and the list of trees.

mod checked_file;
mod checkpoint;
mod commit;
mod concurrent;
mod connection;
mod disk;
mod doubt;
mod error;
mod format;
mod host;
mod invariant;
mod page;
mod sqlite;
mod state;
mod store;
mod sync;
mod value;
mod whole;

pub use rusqlite;

pub use crate::checkpoint::block_requests::{BlockRequest, MAX_REQUESTED_BLOCKS};
pub use crate::checkpoint::builder::SnapshotBuilder;
pub use crate::checkpoint::catch_up::{BlockSource, FetchBlocks};
pub use crate::checkpoint::inspect_snapshot;
pub use crate::checkpoint::repair::{CheckPosition, Damage, MAX_MISSES, Repair};
pub use crate::commit::database::Watch;
pub use crate::commit::progress::{Progress, ProgressProbe};
pub use crate::commit::receipts::{Lookup, Receipts};
pub use crate::commit::row_locks::{
    ChangedRow, Counted, LockMark, LockMode, LockOwner, Obstacle, ObstacleKind, RowLock,
};
pub use crate::commit::summary::Subscription;
pub use crate::commit::transaction::MAX_TRANSACTION_BYTES;
pub use crate::commit::whole_lock::Turn;
pub use crate::commit::write_lock::LockProbe;
pub use crate::concurrent::inputs::Inputs;
pub use crate::connection::Connection;
pub use crate::connection::row_locks::RowLocks;
pub use crate::connection::rowid_supply::{
    ConcurrentRegistration, NewRows, ROWID_FUNCTION, ReservedRowids, RowidSupply, WriterReservation,
};
pub use crate::connection::upgrade::Restart;
pub use crate::disk::PageFile;
pub use crate::doubt::announced::Announced;
pub use crate::doubt::{Doubts, Trial};
pub use crate::error::{Error, in_database};
pub use crate::format::FormatError;
pub use crate::format::entry::{
    Entry, EntryForm, EntrySummary, check_entry, expanded_bytes, is_portable, receipts_of,
    summarize_entry,
};
pub use crate::format::snapshot::{Snapshot, page_file_bytes};
pub use crate::format::trailer::{MAX_RECEIPT_REPLY_BYTES, Receipt};
pub use crate::host::{DiskClaim, GrantRequest, Host, Interrupt, TimedWait};
pub use crate::page::pool::{
    PAGE_BYTES, Page, PageBuffer, prepare_chunks_with, release_free_pages,
};
pub use crate::sqlite::authorizer::{Action, ClientAuthorizer};
pub use crate::sqlite::functions::{add_functions, built_in_function, is_own_function};
pub use crate::sqlite::limits::memory::Charge;
#[cfg(target_os = "linux")]
pub use crate::sqlite::limits::temporary_file::{set_data_directory, with_temporary_directory};
pub use crate::sqlite::limits::{THREAD_STACK_BYTES, Violation, has_violation};
pub use crate::sqlite::uses::Use;
pub use crate::sqlite::vfs::change_counts::{ChangeCounts, Counts, UNKNOWN_ROWID};
#[cfg(target_os = "linux")]
pub use crate::sqlite::vfs::crash::report_crashes;
#[cfg(target_os = "linux")]
pub use crate::sqlite::vfs::drop_watch::Cascade;
pub use crate::sqlite::vfs::extensions::{extension_names, load_extensions};
#[cfg(target_os = "linux")]
pub use crate::sqlite::vfs::preupdate::{HookUser, Preupdate, PreupdateHook, RowImage};
pub use crate::sqlite::view::pending::PendingCommit;
pub use crate::state::State;
pub use crate::state::fingerprint::Fingerprint;
pub use crate::store::{
    Access, Expansion, INTERNAL_DATABASE, PragmaKind, PragmaRule, Settings, Statistics, Store,
    is_draft,
};
pub use crate::value::StoredValue;
pub use crate::whole::exclusive::{IfExists, PendingDrop, TargetDatabase, Transfer};
pub use crate::whole::rewrite::Rewrite;
pub use crate::whole::upload::{LockedUpload, Upload};

/// The version of the linked SQLite, such as `3.53.4`.
pub fn sqlite_version() -> &'static str {
    rusqlite::version()
}

/// Names the linked and the pinned version of SQLite. It is empty for the pinned package.
#[cfg(target_os = "linux")]
pub const UNPINNED_SQLITE: &str = env!("DQLITE_UNPINNED_SQLITE3");
