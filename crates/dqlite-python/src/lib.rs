//! The native module of the Python package `dqlite`: sockets, wire bytes and rows, without a
//! runtime and without a thread that touches Python.
//!
//! | module | holds |
//! |---|---|
//! | `connection_class` | the Python methods of a connection |
//! | `connection` | the state of a server session over one socket |
//! | `blocking` | synchronous calls: poll with the GIL released |
//! | `event_loop` | callbacks of the event loop, cancellation, backpressure |
//! | `future` | the awaitable of a statement |
//! | `pending_statement` | one statement that awaits its reply |
//! | `functions` | the calls of a node to Python's functions |
//! | `executemany` | one statement with many sets of parameters |
//! | `row_stream` | the rows of an unfinished result |
//! | `statement_lock`, `statement_queue` | the order of statements on one connection |
//! | `statement`, `transaction_state` | kind and effect of a statement, the open transaction |
//! | `sql_text` | the lexer for Python: tokens, scripts, kinds of statements, quoting |
//! | `retry` | back-off, attempts of a transaction, idempotency tokens |
//! | `coordination` | statements and decisions of leases and job queues |
//! | `changes` | the statements and the decoder of the change feed |
//! | `pool` | the decisions of pools |
//! | `result_shape`, `result` | the requested and the complete result |
//! | `encode`, `decode`, `datetime`, `record` | values and rows |
//! | `config`, `connect` | connection options, the search for the leader |
//! | `detach` | work with the GIL released |
//! | `wait`, `interrupt` | timeouts and signals, interrupts from other threads |
//! | `circuit_breaker` | statements that seem to crash servers |
//! | `arrow` | results and bulk loads in Arrow's memory format |
//! | `admin`, `cluster_yaml`, `node` | cluster administration, its file, supervised nodes |
//! | `capture` | decoding of captured messages, for tools |

mod admin;
mod affinity;
mod arrow;
mod blocking;
mod capture;
mod changes;
mod circuit_breaker;
mod cluster_yaml;
mod commit_wait;
mod config;
mod connect;
mod connection;
mod connection_class;
mod coordination;
mod datetime;
mod decode;
mod detach;
mod encode;
mod errors;
mod event_loop;
mod executemany;
mod functions;
mod future;
mod interrupt;
#[cfg_attr(target_os = "linux", path = "main_thread/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "main_thread/portable.rs")]
mod main_thread;
mod node;
mod pending_statement;
mod pool;
mod record;
mod result;
mod result_shape;
mod retry;
mod row_stream;
mod sql_text;
mod statement;
mod statement_batch;
mod statement_lock;
mod statement_queue;
mod transaction_state;
mod wait;

use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    coordination::register(module)?;
    detach::register(module)?;
    retry::register(module)?;
    sql_text::register(module)?;
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<future::StatementFuture>()?;
    module.add_class::<arrow::ArrowSchema>()?;
    module.add_class::<arrow::ArrowTable>()?;
    module.add_class::<encode::Encoded>()?;
    module.add_class::<arrow::Loader>()?;
    module.add_function(wrap_pyfunction!(arrow::arrow_stream, module)?)?;
    module.add_class::<admin::Admin>()?;
    module.add_class::<changes::ChangeLog>()?;
    module.add_class::<config::Config>()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<commit_wait::CommitWait>()?;
    module.add_class::<connect::Dial>()?;
    module.add_class::<functions::Definitions>()?;
    module.add_class::<statement_batch::StatementBatch>()?;
    module.add_class::<statement_lock::StatementLock>()?;
    module.add_class::<node::LogLines>()?;
    module.add_class::<node::Node>()?;
    module.add_class::<node::NodeEvents>()?;
    module.add_class::<pool::Places>()?;
    module.add_class::<result_shape::ResultShape>()?;
    module.add_class::<result::Result>()?;
    module.add_class::<record::Record>()?;
    module.add_class::<row_stream::Stream>()?;
    module.add_function(wrap_pyfunction!(connect::dial_blocking, module)?)?;
    module.add_function(wrap_pyfunction!(cluster_yaml::parse_cluster_yaml, module)?)?;
    module.add_function(wrap_pyfunction!(errors::code_name, module)?)?;
    module.add_function(wrap_pyfunction!(errors::code_names, module)?)?;
    module.add_function(wrap_pyfunction!(node::stop_nodes, module)?)?;
    module.add(
        "HANDSHAKE",
        PyBytes::new(module.py(), &capture::HANDSHAKE_BYTES),
    )?;
    module.add_function(wrap_pyfunction!(capture::wire_decode, module)?)?;
    module.add_function(wrap_pyfunction!(capture::wire_encode, module)?)?;
    module.add_function(wrap_pyfunction!(capture::wire_trace, module)?)
}
