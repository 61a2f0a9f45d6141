//! Leases and queues in the blocking mode.

#[path = "api/mod.rs"]
mod api;

use std::future::ready as awaitable;

use crate::connection::blocking::{Connection, GenericClient, Transaction, Watch};
use crate::mode::blocking as mode;
use crate::pool::blocking::Pool;

pub use api::{Hold, Job, JobTransaction, Lease, Queue, Renewer};
