//! The state of a connection and of its statements, which both drivers share.
//!
//! | module | holds |
//! |---|---|
//! | `config` | connection options |
//! | `connect` | the search for the leader |
//! | `connection` | the state of a session over one socket |
//! | `decider` | where a statement runs, and what follows its failure |
//! | `pending_statement` | one statement that awaits its reply |
//! | `executemany` | one statement with many sets of parameters |
//! | `statement_batch` | a transaction that is sent as one request |
//! | `commit_wait` | a wait for a commit |
//! | `lost_request` | a write whose reply was lost with its session |
//! | `statement_queue` | the order of statements on one connection |
//! | `row_stream` | the rows of an unfinished result |
//! | `backlog` | the unread messages of a result, in memory or in a file |
//! | `functions` | the calls of a node to Python's functions |
//! | `circuit_breaker` | statements that seem to crash nodes |

mod backlog;
mod circuit_breaker;
pub(crate) mod commit_wait;
pub(crate) mod config;
pub(crate) mod connect;
pub(crate) mod connection;
pub(crate) mod decider;
pub(crate) mod executemany;
pub(crate) mod functions;
pub(crate) mod lost_request;
pub(crate) mod pending_statement;
pub(crate) mod row_stream;
pub(crate) mod statement_batch;
pub(crate) mod statement_queue;
