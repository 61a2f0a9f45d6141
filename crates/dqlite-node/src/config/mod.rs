//! The options of the node process. The application checks them with the same table.

pub(crate) mod name_patterns;
pub mod runtime;

pub(crate) use dqlite_control::address;
pub use dqlite_control::options::{
    Complaint, Id, InitialState, LogLevel, NodeConfig, OnDamage, TlsVersion, TraceSql, TwoNode,
    UnixSocket,
};
