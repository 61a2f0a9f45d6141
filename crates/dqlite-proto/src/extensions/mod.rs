//! What our nodes add to the standard protocol. `message` has the table of their requests.

pub mod activity;
pub mod batch;
pub mod capability;
pub mod databases_reply;
pub mod function;
pub mod keepalive;
pub(crate) mod log_position;
pub mod status_reply;
pub mod transaction_status;
pub mod wait;
