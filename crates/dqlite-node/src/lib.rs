//! A dqlite node: SQLite on the pages that raft replicates.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! ```text
//!            ┌─ host ── order of start and stop, commands, events ───────┐
//!  clients ──┼─► server ─► session: SQLite ─► replica: store ◄─► raft ───┼─► other nodes
//!  peers   ──┼─►   └─ streams of other nodes ────────────────────┘       │
//!            │   membership, failure detector, disk, watchdog, admin     │
//!            └─ storage: lock, identity, members ────────────────────────┘
//! ```
//!
//! Decisions are pure functions ([`membership::bootstrap`], [`membership::roles`],
//! [`storage::data_dir::plan`]); loops act on them. [`host::run`] runs a node.

mod admin;
mod archive;
mod channel;
pub mod command;
pub mod config;
pub mod error;
mod failure_detector;
pub mod host;
pub mod membership;
mod node_context;
mod peer;
mod pragmas;
mod replica;
mod resources;
mod revocation_list;
mod server;
mod session;
#[cfg(test)]
mod simulation;
mod status;
pub mod storage;
mod time;
mod tls;

pub use config::{Complaint, NodeConfig};
pub use dqlite_raft::{VERSION as LIBDQLITE_VERSION, exit_now};
pub use error::HostError;
pub use resources::system_memory::available_memory;
pub use status::in_flight;
