//! Leases and queues in the asynchronous mode.

#[expect(clippy::duplicate_mod, reason = "each mode compiles it")]
#[path = "api/mod.rs"]
mod api;

use std::convert::identity as awaitable;

use crate::connection::tokio::{Connection, GenericClient, Transaction, Watch};
use crate::mode::tokio as mode;
use crate::pool::Pool;

pub use api::{Hold, Job, JobTransaction, Lease, Queue, Renewer};
