//! The loops of leases and queues, in both [modes](crate::mode).
//!
//! The parent provides `awaitable`, which makes a future of the result of a public method.

mod companion;
mod guarded;
mod hold;
mod job;
mod lease;
mod queue;

use super::{Connection, GenericClient, Pool, Transaction, awaitable, mode};

pub use job::{Job, JobTransaction};
pub use lease::Lease;
pub use queue::Queue;
