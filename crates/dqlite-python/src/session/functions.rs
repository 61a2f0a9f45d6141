//! Passes the calls of a node to Python's functions; see `dqlite._core.functions`.

use std::sync::Arc;

use dqlite_proto::function::{self, Call, FunctionKind, Signature};
use dqlite_proto::{Code, Failure, Params};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::errors;
use crate::gil::once::intern;
use crate::session::connection::Connection;
use crate::values::result_shape::Types;
use crate::values::{decode, encode};

/// The signatures of the functions of a connection; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Definitions(pub(crate) Arc<function::Definitions>);

#[pymethods]
impl Definitions {
    #[new]
    fn new() -> Self {
        Self(Arc::default())
    }

    fn set(
        &self,
        py: Python<'_>,
        kind: &str,
        name: String,
        arguments: i32,
        is_defined: bool,
    ) -> PyResult<usize> {
        let kind = match kind {
            "scalar" => FunctionKind::Scalar,
            "deterministic" => FunctionKind::Deterministic,
            "aggregate" => FunctionKind::Aggregate,
            "window" => FunctionKind::Window,
            "collation" => FunctionKind::Collation,
            "authorizer" => FunctionKind::Authorizer,
            _ => return Err(errors::programming(py, "unknown kind of function")),
        };
        let signature = Signature {
            kind,
            name,
            arguments,
        };
        let id = self.0.set(signature, is_defined);
        id.map_err(|violation| errors::violation(py, &violation))
    }
}

/// The result of a call.
pub(crate) struct FunctionOutcome {
    pub(crate) result: Result<Params, Failure>,
    /// An exception that is not meant for the statement, such as `KeyboardInterrupt`.
    pub(crate) raised: Option<PyErr>,
}

/// Runs a function. The lock of the connection must not be held.
pub(crate) fn run(
    py: Python<'_>,
    connection: &Connection,
    call: &Call,
    is_first: bool,
) -> FunctionOutcome {
    let callee = connection
        .state()
        .callee
        .as_ref()
        .map(|it| it.clone_ref(py));
    let (result, raised) = match callee {
        None => (Err(failure(Code::ERROR, "the connection is closed")), None),
        Some(callee) => match result(callee.bind(py), is_first, call) {
            Ok(value) => (Ok(value), None),
            Err(error) => {
                let failure = explain(callee.bind(py), call, &error);
                let is_ordinary = error.is_instance_of::<PyException>(py);
                (Err(failure), (!is_ordinary).then_some(error))
            }
        },
    };
    FunctionOutcome { result, raised }
}

fn result(callee: &Bound<'_, PyAny>, is_first: bool, call: &Call) -> PyResult<Params> {
    let py = callee.py();
    if is_first {
        callee.call_method0(intern!(py, "begin"))?;
    }
    let values = call.arguments().values();
    let values = values.map(|value| decode::object(py, value, Types::Raw));
    let values = PyTuple::new(py, values.collect::<PyResult<Vec<_>>>()?)?;
    let arguments = (call.function, call.method as u8, call.state, values);
    let value = callee.call_method1(intern!(py, "call"), arguments)?;
    let mut tuple = Params::new();
    encode::bind(&mut tuple, &value, false, &|| "the result".to_owned())?;
    Ok(tuple)
}

fn explain(callee: &Bound<'_, PyAny>, call: &Call, error: &PyErr) -> Failure {
    let py = callee.py();
    let exception = error.clone_ref(py).into_value(py);
    let explained = callee.call_method1("explain", (call.function, call.method as u8, exception));
    match explained.and_then(|it| it.extract::<(u64, String, Option<Bound<'_, PyAny>>)>()) {
        Ok((code, message, to_report)) => {
            if let Some(function) = to_report {
                error.clone_ref(py).write_unraisable(py, Some(&function));
            }
            failure(Code(code), &message)
        }
        Err(error) => failure(Code::ERROR, &error.to_string()),
    }
}

fn failure(code: Code, message: &str) -> Failure {
    let message = message.to_owned();
    Failure { code, message }
}
