//! The files and messages of the log.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

mod commits;
mod corpus;
mod crashes;
mod damage;
mod history;
mod leftovers;
mod messages;
mod pace;
mod repair;
mod snapshots;
mod upstream;
