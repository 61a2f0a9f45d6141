//! What a configuration knows of its cluster: the members, the leader, and the state of the search
//! for it. `leader` has the connections that find this out.

pub(crate) mod cache;
#[cfg(feature = "yaml")]
pub mod info_yaml;
pub mod node_store;
pub mod search;
pub(crate) mod silence_monitor;
