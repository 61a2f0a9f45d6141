//! The native module of the Python package `dqlite`: sockets, wire bytes and rows, without a
//! runtime and without a thread that touches Python.
//!
//! A module uses only those below it in this table.
//!
//! | module | holds |
//! |---|---|
//! | `drivers` | blocking calls and the callbacks of event loops |
//! | `cluster` | administration and supervised nodes |
//! | `session` | the state of a connection and of its statements |
//! | `rules` | the Rust client's decisions: pools, retries, leases, queues, the change feed |
//! | `wire` | messages as dictionaries, for tools |
//! | `values` | parameters, rows and results, also in Arrow's format |
//! | `statement` | parsed statements |
//! | `interpreter` | threads, signals and futures |
//! | `errors` | exceptions |
//! | `gil` | releasing and taking the GIL, also while the interpreter exits |

#![expect(
    clippy::used_underscore_items,
    reason = "the macros of PyO3 call private names of Python"
)]

mod cluster;
mod drivers;
mod errors;
mod gil;
mod interpreter;
mod random;
mod rules;
mod session;
mod statement;
mod values;
mod wire;

use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::cluster::{admin, cluster_yaml, embedding, node};
use crate::drivers::statement_lock;
use crate::interpreter::future;
use crate::rules::{changes, coordination, pool, retry, sql_text};
use crate::session::{
    commit_wait, config, connect, connection, functions, lost_request, row_stream, statement_batch,
};
use crate::values::{arrow, datetime, encode, record, result, result_shape};

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    coordination::register(module)?;
    gil::register(module)?;
    embedding::register(module)?;
    retry::register(module)?;
    sql_text::register(module)?;
    datetime::prepare(module.py())?;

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
    module.add_class::<connection::NearTransaction>()?;
    module.add_class::<commit_wait::CommitWait>()?;
    module.add_class::<connect::Dial>()?;
    module.add_class::<functions::Definitions>()?;
    module.add_class::<session::decider::Call>()?;
    module.add_class::<session::decider::Decider>()?;
    module.add_class::<lost_request::LostRequest>()?;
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
    module.add_function(wrap_pyfunction!(config::parse_duration, module)?)?;
    module.add_function(wrap_pyfunction!(errors::code_name, module)?)?;
    module.add_function(wrap_pyfunction!(errors::code_names, module)?)?;
    module.add_function(wrap_pyfunction!(node::stop_nodes, module)?)?;

    module.add(
        "HANDSHAKE",
        PyBytes::new(module.py(), &wire::HANDSHAKE_BYTES),
    )?;
    module.add_function(wrap_pyfunction!(wire::wire_decode, module)?)?;
    module.add_function(wrap_pyfunction!(wire::wire_encode, module)?)?;
    module.add_function(wrap_pyfunction!(wire::wire_trace, module)?)
}
