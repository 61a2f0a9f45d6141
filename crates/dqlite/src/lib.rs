//! Replicated SQLite for Rust: run a node of the cluster in your program, and connect to the
//! cluster.
//!
//! Three nodes hold the same database, and any one of them may fail without losing a write. A
//! [`Node`] is one of them; this library starts its process and supervises it. Connections find the
//! leader and follow it after a failover.
//!
//! ```text
//!  your process                          a separate process              other nodes
//! ┌─────────────────────────┐ JSON lines ┌──────────────────────────┐
//! │ Node ── supervisor ─────┼───────────►│ dqlite node: SQLite and  │  raft  ┌───────┐
//! │                         │ Unix socket│ libdqlite's raft         │◄──────►│       │
//! │ Connection ─────────────┼───────────►│                          │        └───────┘
//! └─────────────────────────┘            └──────────────────────────┘
//! ```
//!
//! # Installation
//!
//! ```toml
//! [dependencies]
//! dqlite = { git = "URL" }       # or: path = "CHECKOUT/crates/dqlite"
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! A node runs in the executable `dqlite`. Install it once. A program that only connects to a
//! cluster does not need it, and also runs on macOS and Windows. Nodes need Linux.
//!
//! ```sh
//! cargo install --locked --git URL dqlite-cli
//! ```
//!
//! [`NodeBuilder::executable`] says where it is searched.
//!
//! # Example
//!
//! ```no_run
//! use dqlite::{Node, params};
//!
//! # #[cfg(feature = "tokio")]
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = Node::builder("127.0.0.1:9001", "data/n1").start()?;
//!     let mut db = node.connect("app").await?;
//!     db.execute("CREATE TABLE IF NOT EXISTS people (name TEXT)", ()).await?;
//!     db.execute("INSERT INTO people (name) VALUES (?)", params!["Ada"]).await?;
//!     for row in db.query("SELECT name FROM people", ()).await? {
//!         println!("hello {}", row.get::<String>("name")?);
//!     }
//!     node.stop()?;
//!     Ok(())
//! }
//! # #[cfg(not(feature = "tokio"))]
//! # fn main() {}
//! ```
//!
//! | to | use |
//! |---|---|
//! | run a service with its node on three machines | [`Embedding`], the same on each machine |
//! | start and stop the nodes of a cluster yourself | [`NodeBuilder::cluster`] |
//! | connect to a cluster without running a node | [`connect`] with [`Config::parse`] |
//! | share connections between tasks | [`Pool`] |
//! | repeat reads and single statements after a failover | [`Pool::retrying`] |
//! | repeat a transaction after a failover | [`Connection::with_transaction_once`] |
//! | write one function for connections and transactions | [`GenericClient`] |
//! | import, back up and restore | [`transfer`] |
//! | work without a runtime | [`Node::connect_blocking`], [`blocking::Connection`] |
//! | write tests | `testing::TestNode` and `TestCluster`, with the feature `testing` |
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `tokio` | yes | the asynchronous API |
//! | `tls` | yes | encrypted connections |
//! | `cron` | yes | schedules with cron expressions and time zones |
//! | `yaml` | yes | files with the addresses of a cluster, as go-dqlite writes them |
//! | `derive` | no | `#[derive(FromRow, FromValue, ToParam)]` |
//! | `stream` | no | results as streams of the futures crates |
//! | `deadpool` | no | a connection manager for `deadpool` |
//! | `refinery` | no | migrations with `refinery` |
//! | `chrono`, `jiff` | no | dates and times of these crates as values |
//! | `json` | no | `serde_json::Value` and `Json<T>` as values |
//! | `uuid` | no | `uuid::Uuid` as value |
//! | `embedded` | no | the installed executable, within your program |
//! | `testing` | no | nodes for tests |
//!
//! # What a node does automatically
//!
//! | event | the node |
//! |---|---|
//! | first start | creates the cluster if it is the first in the list, otherwise joins it |
//! | restart | continues with its id and data |
//! | its process crashes or stops responding | is started again, with increasing delays |
//! | it crashes too often | stays `failed`, with the reason and the end of its log |
//! | [`Node::stop`], or it is dropped | transfers leadership and stops; is killed after a timeout |
//! | your program ends, for whatever reason | stops within three seconds |
//!
//! A node's crash does not affect your program. Its connections fail with an error that says
//! whether the statement took effect; see [`Outcome`].
//!
//! # States
//!
//! ```text
//!  starting ─► forming, joining ─► catching-up ─► ready ◄─► no-leader
//!  any ─► draining ─► stopped        any ─► restarting ─► starting        any ─► failed
//! ```
//!
//! [`Node::start`] returns when clients can connect, so that one thread can start several nodes.
//! [`Node::wait_ready`] waits until the node is a member, and [`Node::wait_fault_tolerant`] until
//! the cluster survives the loss of a node. [`Node::events`] reports every change.

#![cfg_attr(
    not(target_os = "linux"),
    expect(dead_code, reason = "only the supervisor changes the state of a node")
)]

#[cfg(all(feature = "embedded", target_os = "linux"))]
mod bundled_executable;
mod checked_options;
mod crash_report;
mod embedding;
mod executable;
mod log_line;
#[cfg(all(doctest, feature = "tokio"))]
mod manual;
mod node;
mod node_error;
mod node_state;
#[cfg_attr(not(target_os = "linux"), path = "no_ownership.rs")]
mod ownership;
#[cfg(target_os = "linux")]
mod shared_supervisor;
#[cfg_attr(not(target_os = "linux"), path = "no_supervisor.rs")]
mod supervisor;
#[cfg(feature = "testing")]
pub mod testing;
pub mod transfer;
mod wait;

pub use dqlite_client::*;

#[cfg(all(feature = "embedded", target_os = "linux"))]
pub use bundled_executable::embedded_executable;
pub use crash_report::CrashReport;
pub use dqlite_control::options::{
    Complaint, InitialState, LogLevel, OnDamage, TlsVersion, TwoNode,
};
pub use dqlite_control::{FromNode, HandedOver, Options, Stage, State, Tried};
pub use embedding::{Embedded, Embedding};
pub use log_line::LogLine;
pub use node::Node;
pub use node::builder::NodeBuilder;
pub use node::commands::Changes;
pub use node_error::NodeError;
pub use node_state::{EngineInfo, Event, Leader, Stopped};

/// What the other crates of this project use beyond the manual. It can change in any version.
#[doc(hidden)]
pub mod internal {
    pub use dqlite_control::address::of_single_node as single_address;

    pub use crate::embedding::place::{Place, stored_address};
    #[cfg(target_os = "linux")]
    pub use crate::ownership::BorrowedDirectory;
    #[cfg(target_os = "linux")]
    pub use crate::shared_supervisor::supervise_shared;
}
