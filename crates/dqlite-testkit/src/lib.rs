//! Tools for the tests of several crates: a scripted server, real clusters, ports.
//!
//! | module | provides |
//! |---|---|
//! | [`fake_server`] | a server without a database; a script determines each byte |
//! | [`cluster`] | real node processes, and functions that kill, pause and replace the leader |
//! | [`libdqlite`] | programs that run an upstream libdqlite |
//! | [`chaos`] | faults of nodes and networks while clients work, and checks of what these saw |
//! | [`soak`] | one long trial of all features together, with the same faults |
//! | [`crash_inputs`] | inputs that crash or block an upstream node |
//! | [`sqlite_reader`] | an independent SQLite that reads database files |
//! | [`stock_cluster`] | nodes of the upstream node, for comparison |
//! | [`certificates`] | certificate authorities and certificates |
//! | [`raw_client`] | a client that sends any message |
//! | [`ports`] | free ports |
//! | [`needs`] | declarations that a test needs root, namespaces or Debian's packages |

pub mod certificates;
pub mod chaos;
pub mod cluster;
pub mod crash_inputs;
pub mod fake_server;
pub mod http_client;
pub mod libdqlite;
pub mod needs;
pub mod ports;
pub mod raw_client;
pub mod soak;
pub mod sqlite_reader;
pub mod stock_cluster;

pub use cluster::Cluster;
