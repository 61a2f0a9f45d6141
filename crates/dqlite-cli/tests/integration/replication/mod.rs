//! Commits, failovers, catching up, and reads on followers.

mod catch_up;
mod clock_skew;
mod commit_visibility;
mod drain;
mod failover;
mod failover_downtime;
mod failover_large_transactions;
mod following_clients;
pub(crate) mod fresh_reads;
mod group_commit;
mod local_copy;
mod local_reads;
mod lost_machines;
mod receipts;
mod snapshots;
