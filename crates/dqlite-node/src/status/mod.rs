//! What the node records about itself, for its status, metrics and events.

pub(crate) mod counters;
pub mod in_flight;
pub(crate) mod node_state;
pub(crate) mod process;
mod recent_events;
pub(crate) mod statement_times;
