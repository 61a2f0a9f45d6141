//! What the node records about itself, for its status, metrics and events.

pub(crate) mod blocked_writers;
pub(crate) mod counters;
pub(crate) mod credentials;
pub mod in_flight;
pub(crate) mod line;
pub(crate) mod node_state;
mod normalized_sql;
pub(crate) mod process;
mod recent_events;
pub(crate) mod revocations;
pub(crate) mod sessions;
pub(crate) mod statement_times;
pub(crate) mod statement_totals;
