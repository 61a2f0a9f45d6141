//! What our nodes add to the standard protocol. `message` has the table of their requests.
//!
//! Three of them provide the consistency levels:
//!
//! | request | purpose |
//! |---|---|
//! | BARRIER | Precedes a `linearizable` statement. It ends once an empty entry has committed. |
//! | OPEN with `LOCAL_SESSION` | Opens a read-only session on any node, even without a leader. |
//! | OPEN with `NAME_LOCK_HOLDER` | "database is locked" also describes the holder of the lock. |
//! | POSITION | Reports the node's log position, or waits until the node has applied one. |
//!
//! A client asks for the position after a write, and waits for it before a local read. It also asks
//! after each local query, so that the next node cannot serve an older state.
//!
//! [`fresh`] describes the requests of that level.

pub mod activity;
pub mod batch;
pub mod capability;
pub mod databases_reply;
pub mod fresh;
pub mod function;
pub mod keepalive;
pub(crate) mod log_position;
pub mod session_state;
pub mod status_reply;
pub mod transaction_status;
pub mod wait;
