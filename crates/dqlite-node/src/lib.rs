//! Hosts a dqlite engine.
//!
//! ```text
//!            ┌─ host ── order of start and stop, commands, events ─┐
//!  clients   │                                                     │
//!  peers ────┼─► gateway ─────────────► engine (C library)         │
//!            │                            ▲                        │
//!            │   membership, watchdog ────┘ private connections    │
//!            └─ storage: lock, identity, members ──────────────────┘
//! ```
//!
//! Decisions are pure functions ([`membership::bootstrap`], [`membership::roles`],
//! [`storage::data_dir::plan`]); loops act on them. A process hosts one node, and [`host::run`]
//! runs it.

mod admin;
mod catch_up;
pub mod command;
pub mod config;
pub mod engine;
pub mod error;
mod failure_detector;
mod freshness;
pub mod gateway;
pub mod host;
pub mod membership;
mod memory_budget;
mod node_context;
mod node_state;
mod peer;
pub mod storage;
mod time;
mod tls;
pub mod watchdog;

pub use config::{Complaint, NodeConfig};
pub use error::HostError;
