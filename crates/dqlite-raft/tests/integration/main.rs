//! Tests of raft with a small state machine, and with nodes in one process.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

mod cluster;
mod failures;
mod leadership;
mod machine;
mod membership;
mod network;
mod rule_list;
mod snapshots;
mod start;
mod streams;
mod truncation;
