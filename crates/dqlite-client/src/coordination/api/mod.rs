//! The drivers of leases and queues, in both [modes](crate::mode).
//!
//! The parent provides `awaitable`, which makes a future of the result of a public method.

mod companion;
mod errors;
mod guarded;
mod job;
mod lease;
mod owner;
mod queue;
mod renewer;
mod tables;
mod workers;

use super::{Connection, GenericClient, Pool, Transaction, Watch, awaitable, mode};

pub use job::{Job, JobTransaction};
pub use lease::Lease;
pub use queue::Queue;
pub use renewer::{Hold, Renewer};
