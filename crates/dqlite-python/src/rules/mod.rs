//! The decisions of the Rust client, for the Python package.
//!
//! | module | holds |
//! |---|---|
//! | `pool` | the decisions of pools |
//! | `retry` | back-off, attempts of a transaction, idempotency tokens |
//! | `coordination` | statements and decisions of leases and job queues |
//! | `changes` | the statements and the decoder of the change feed |
//! | `sql_text` | the lexer: tokens, scripts, kinds of statements, quoting |

pub(crate) mod changes;
pub(crate) mod coordination;
pub(crate) mod pool;
pub(crate) mod retry;
pub(crate) mod sql_text;
