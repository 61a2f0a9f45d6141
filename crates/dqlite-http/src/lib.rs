//! SQL over HTTP: the Hrana protocol in JSON, versions 2 and 3.
//!
//! ```text
//! client ─► `listener` ─► `routes` ─► `gateway` ─┬─ this node leads ─► `run` ─► `stream`
//!                                                └─ `relay` ─► the leader's `gateway` ─► `run`
//! ```
//!
//! Streams live only on the leader, so any node takes any baton. A stream runs its statements on an
//! ordinary session of its node, over a socket pair. The node is a [`Host`].
//!
//! Clients react to a status other than 200 by forgetting their transaction, and proxies by sending
//! the request again. So such a status always means that nothing has run, and a lost transaction is
//! an error inside a 200. `stream` has the rules for transactions, and `summary` those for a
//! request whose answer is lost.

#![forbid(unsafe_code)]

mod access;
mod baton;
mod connections;
mod error;
mod fuzzing;
mod gateway;
mod host;
mod json;
mod limits;
mod link;
mod listener;
mod metrics;
mod output;
mod parked;
mod pool;
mod relay;
mod reply;
mod request;
mod routes;
mod run;
mod service;
mod session;
mod statement;
mod stream;
mod summary;
mod tokens;
mod upload;

pub use access::{Access, is_own_host};
#[doc(hidden)]
pub use fuzzing::check_body;
pub use host::{ClientAddress, Host, Leader, NEW_STREAM, Transport};
pub use limits::{LOCK_TIMEOUT, MAX_PIPELINE_BYTES};
pub use listener::Listener;
pub use metrics::Metrics;
pub use relay::refuse_link;
pub use service::{Follower, Service};
