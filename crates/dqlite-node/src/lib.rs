//! A dqlite node: SQLite on the pages that raft replicates.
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
mod counters;
mod disk_handover;
pub mod disk_health;
pub mod error;
mod event_history;
mod failure_detector;
mod freshness;
pub mod host;
pub mod in_flight;
mod internal_database;
pub mod membership;
mod memory_budget;
mod memory_limit;
mod node_context;
mod node_state;
mod peer;
mod replica;
mod server;
mod session;
#[cfg(test)]
mod simulation;
mod statement_times;
mod status;
pub mod storage;
mod time;
mod tls;
mod watchdog;

pub use config::{Complaint, NodeConfig};
pub use dqlite_raft::{VERSION as ENGINE_VERSION, exit_now};
pub use error::HostError;
