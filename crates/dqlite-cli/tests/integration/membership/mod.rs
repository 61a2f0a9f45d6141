//! Who is a member: joins, roles, addresses, the cluster id, and recovery from a lost majority.

mod cluster_identity;
mod join_and_leave;
mod node_addresses;
mod promotion;
mod recover;
