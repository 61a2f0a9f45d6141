//! Tests of the executable, with real nodes.
//!
//! Each folder has one subject. `python/tests` uses the same names for the same subjects.

mod changes;
mod client;
mod fixtures;
mod manual;
mod membership;
mod monitoring;
mod node;
mod replication;
mod security;
mod sessions;
mod storage;
mod transfer;
mod versions;
