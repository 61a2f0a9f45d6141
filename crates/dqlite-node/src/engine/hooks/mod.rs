//! Functions that the engine calls instead of those of SQLite and the C library.
//!
//! A name that an executable exports takes precedence over the same name in a library that is
//! loaded later. The executable `dqlite` exports the names below, and the engine calls the
//! functions of this module:
//!
//! * `sqlite3_column_decltype` hides the declared type of NULL and of values that do not fit it. An
//!   unmodified engine aborts on text in a BOOLEAN column, and loses NULL in BOOLEAN and date
//!   columns.
//! * `malloc`, `calloc`, `realloc` and `free` add 1 KiB to blocks of whole pages, and limit the
//!   size of reply buffers. An unmodified engine writes past its reply buffer from 33 columns on.
//!   They and `aligned_alloc` use huge pages for large blocks.
//!   They also free a snapshot while it is restored; an unmodified engine needs twice the memory of
//!   its data to start.
//! * `sqlite3_vfs_register` maps the index of a long log in order. An unmodified engine aborts when
//!   a log outgrows the first index pages. It also refuses transactions that are too large to be
//!   sent to the other nodes, or for the memory; an unmodified engine then serves nobody any more.
//! * `sqlite3_set_authorizer` denies ATTACH of files and dangerous pragmas, and sets DEFENSIVE and
//!   a length limit of 480 MiB. An unmodified engine writes other files, and cannot restore a
//!   changed schema.
//! * `sqlite3_stmt_readonly` treats `optimize` as a write. On an unmodified engine it blocks all
//!   later writers.
//! * `sqlite3_bind_parameter_count`, `sqlite3_column_count` and `sqlite3_step` run RETURNING in
//!   EXEC to its end. On an unmodified engine it blocks all later writers until a restart.
//! * `sqlite3_step` also runs waiting statements of several clients in one transaction; see
//!   `group_commit`.
//! * SQLite's logger and commit hook undo a statement that fails with OR FAIL; see
//!   `partial_commit`. An unmodified engine aborts on the next write.
//! * `sqlite3_exec` reports the findings of `quick_check` and continues. An unmodified engine never
//!   starts again on inconsistent data.
//! * `sqlite3_exec` and `sqlite3_wal_checkpoint_v2` keep a follower from reading a growing log for
//!   each transaction. On an unmodified engine, commits get slower for as long as a snapshot takes.
//! * `sqlite3_file_control` and `sqlite3_malloc64` correct the list of pages for a snapshot or a
//!   dump. An unmodified engine overwrites its memory if the database has just shrunk.
//! * `sysconf` reports pages of 64 KiB. An unmodified engine sends results in pieces of 4 KiB, and
//!   endless empty ones for long column names.
//! * `sqlite3_prepare_v2`, `sqlite3_close` and `sqlite3_close_v2` map SQLite connections to
//!   clients, so that statements can be interrupted. An unmodified engine runs every statement
//!   to its end. They also turn off SQLite's automatic checkpoints. With an unmodified engine, a
//!   checkpoint shows other clients a transaction that the cluster has not committed.
//! * `uv_now` is the clock of raft (`engine/raft_clock.rs`): slow while a node is busy, fast when
//!   one has died. An unmodified engine takes a busy leader for a dead one.
//! * `uv_write` sends a large raft message once. An unmodified engine repeats it with every
//!   heartbeat until the follower answers. It also calls `engine/follower_progress.rs`.
//! * `uv_fs_open` withholds a snapshot that cannot be sent. An unmodified leader loads it, and so
//!   needs twice the memory of its data when a member returns after a long absence.
//! * `uv_fs_write` sends a snapshot to the disk piece by piece. With an unmodified engine, commits
//!   wait until the disk has all of it, and snapshots of 2 GiB fail unless they are compressed.
//! * `syscall` does not wait for `io_destroy`. An unmodified engine stands still for 30 ms or more
//!   after each segment of its log.
//!
//! [`verify`](verify::verify) checks after loading that the engine is bound to these functions.
//! Only the executable may export the names.

mod authorizer;
mod client_session;
mod decltype;
mod follower_open;
pub(crate) mod group_commit;
mod growth_limit;
pub mod interrupt;
mod io_destroy;
mod malloc;
mod original;
mod page_list;
mod page_size;
mod partial_commit;
mod quick_check;
mod raft_send;
mod refresh_schema;
mod restored_heap;
mod restored_memory;
mod snapshot_read;
mod snapshot_write;
mod step;
mod stmt_readonly;
mod transaction_limit;
mod verify;
mod vfs;

pub use authorizer::set_authorizer;
pub(super) use authorizer::{MAX_LENGTH, is_denied};
pub use decltype::column_decltype;
pub use follower_open::wal_checkpoint_v2;
pub use growth_limit::{forbid_growth, is_growth_forbidden};
pub use io_destroy::syscall;
pub use libdqlite_sys::Stmt;
pub use libdqlite_sys::sqlite::{Authorizer, Db, ExecCallback, Vfs};
pub use malloc::{aligned_alloc, calloc, free, limit_buffers, malloc, realloc, trim_memory};
pub use original::install;
pub(super) use original::sqlite as original_sqlite;
pub use page_list::{file_control, malloc64};
pub use page_size::sysconf;
pub use quick_check::{CheckFinding, findings};
pub use raft_send::{Buffer, WriteCallback, uv_write};
pub(super) use restored_memory::{expect_snapshot, snapshot_restored};
pub(super) use snapshot_read::set_started;
pub(crate) use snapshot_read::take_outdated_members;
pub use snapshot_read::uv_fs_open;
pub use snapshot_write::uv_fs_write;
pub use step::{bind_parameter_count, column_count, exec, step};
pub use stmt_readonly::stmt_readonly;
pub(crate) use transaction_limit::TRANSACTION_LACKS_MEMORY;
pub use transaction_limit::{MAX_TRANSACTION_BYTES, TRANSACTION_TOO_LARGE};
pub use verify::{HOOKED, InactiveHook, is_active, verify};
pub use vfs::vfs_register;

pub use super::raft_clock::uv_now;
