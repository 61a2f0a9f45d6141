//! SQL over HTTP: the Hrana protocol in JSON, versions 2 and 3.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! ```text
//! client ─► `port` ─► `routing` ─┬─ this node leads ─► `streams` ─► session's thread: `run`
//!                                └─ `relay` ─► the leader's `follower` ─► `streams` ─► the same
//! ```
//!
//! Streams live only on the leader, so any node takes any baton. A request runs whole on the thread
//! of a [`Session`], which the node, a [`Host`], starts. The connection of the request moves to
//! that thread, too; `caller` says why.
//!
//! Clients react to a status other than 200 by forgetting their transaction, and proxies by sending
//! the request again. So such a status always means that nothing has run, and a lost transaction is
//! an error inside a 200. `stream` has the rules for transactions, and `body_analysis` those for a
//! request whose answer is lost.
//!
//! # Details for authors of clients
//!
//! The manual's page "SQL over HTTP" has the errors and the limits.
//!
//! - Integers are strings, so they keep their 64 bits.
//! - A result has the rowid 0 as null. As in SQLite, an upsert that updates, or an insert into a
//!   table without rowid, repeats the last rowid of its own stream.
//! - In a batch, neither `ok` nor `error` holds for a skipped step.
//! - `ROLLBACK` always succeeds as text. A lost stream no longer has its stored SQL.
//! - A script (`sequence`) counts as one step for the limit of a body. If it fails before its
//!   `BEGIN`, that counts as a failed `BEGIN`. If it is cut off after a commit, it gets
//!   `DQLITE_OUTCOME_UNKNOWN`, and the message says at which statement.
//! - A request that closes its stream is refused if it has only PRAGMAs that switch foreign keys
//!   off, while the leader lacks `http_drops_keep_rows`. Its client would believe that this state
//!   lasts. For the same reason, `get_autocommit` is true just before `close`.
//! - In a transaction, a malformed or oversized body gets its error with status 200, and its baton
//!   stays valid.
//! - `dqlite sessions` shows the address and the credential of a stream's client, and
//!   `dqlite statements` counts its statements. `dqlite kill` also ends the rest of the request,
//!   with `DQLITE_SESSION_KILLED`. What a script has committed before stays.
//!
//! A cursor with more than 64 KiB of results sends its baton before its batch has ended. If the
//! batch leaves no state, that baton does not expire. A new leader does not know it, though, nor
//! does one that has dropped it to make room for other streams. The next request then fails with
//! `DQLITE_SESSION_LOST`. If the batch had `BEGIN` or `COMMIT`, statements fail until `ROLLBACK`,
//! although its commit stands. A long cursor that a follower cannot finish gets
//! `DQLITE_OUTCOME_UNKNOWN`, and its transaction may still be open.

#![forbid(unsafe_code)]

mod baton;
mod body_analysis;
mod caller;
mod control;
mod error;
mod follower;
mod fuzzing;
mod host;
mod json;
mod limits;
mod metrics;
mod outlet;
mod output;
mod parked;
mod pool;
mod port;
mod relay;
mod reply;
mod request;
mod request_limits;
mod routing;
mod run;
mod service;
mod session;
mod statement;
mod stream;
mod streams;
mod tokens;
mod transport;

pub use control::{Control, LockProbe, Presence};
pub use follower::Follower;
pub use fuzzing::check_body;
pub use host::{Host, Leader, Serve};
pub use limits::{LOCK_TIMEOUT, MAX_PIPELINE_BYTES};
pub use metrics::Metrics;
pub use output::{Output, Stopped};
pub use port::access::{Access, is_own_host};
pub use port::console::CREDENTIAL_HEADER;
pub use port::listener::Listener;
pub use port::response::ReplyBody;
pub use port::routes::percent_decode;
pub use relay::refuse_link;
pub use service::Service;
pub use session::{Execution, Mode, Prepared, Session, State};
