//! A write whose reply was lost with its session. `run` and `submit` take it as their only
//! argument, and ask a later leader for that reply.

use std::sync::Arc;

use dqlite_proto::Doubt;
use dqlite_proto::outcome::RequestContext;
use pyo3::prelude::*;

use crate::statement::Statement;

/// A request in doubt; the stub has the documentation.
#[pyclass(frozen, name = "Doubt", module = "dqlite._native")]
pub(crate) struct LostRequest {
    pub(crate) doubt: Doubt,
    pub(crate) statement: Arc<Statement>,
    pub(crate) context: RequestContext,
}
