//! The C engine: finds it, loads it, runs one node of it and connects it to its peers.
//!
//! ```text
//! locate ──► Found ──► reexec_through_bundle ──► open ──► &Library (hooks installed and proven)
//!                                                            │
//!            Engine::<Created>::create ◄── EngineConfig, Dialer
//!                 └─► bind ─► Engine<Bound> ─► start ─► Engine<Running> ─► stop
//! ```
//!
//! A process runs at most one node. The engine writes to sockets whose peer may be gone, so SIGPIPE
//! must stay ignored, which is the default of Rust's runtime.
//!
//! Only this module and the executable's exports contain `unsafe`.

#![expect(unsafe_code, reason = "the C interface of the engine")]

mod bind_value;
mod bundle;
mod checkpoint_threshold;
pub(crate) mod event_loop;
mod follower_progress;
pub mod hooks;
mod lifecycle;
mod load;
pub(crate) mod local_reads;
mod local_sqlite;
mod locate;
mod node_handle;
mod node_memory;
mod peer_dialer;
mod peer_hangup;
mod process;
pub(crate) mod raft_clock;
pub(crate) mod raft_memory;
mod shared_memory;
mod snapshot_compression;
mod snapshot_settings;

pub use bundle::{Bundle, BundleError, SELF, executable, reexec_through_bundle};
pub use libdqlite_sys::database::{Database, LocalSqlite, LocalValue, SqliteError, Statement};
pub use libdqlite_sys::{ALLOW_OLD_ENGINE, LOST_BEFORE_FLOOR, Library, LoadError, Version};
pub use lifecycle::{Bound, Created, Engine, EngineConfig, Running};
pub use load::{OpenError, open};
pub use local_sqlite::{LocalSqliteError, load_sqlite};
pub use locate::{Found, LocateError, LocateOptions, locate, user_directory};
pub use node_handle::EngineError;
pub use peer_dialer::{Dialer, PlainDialer};
pub use process::{leave, set_worker_threads};
pub use shared_memory::SharedMemory;
pub(crate) use snapshot_settings::{SnapshotNumbers, SnapshotSettings};
