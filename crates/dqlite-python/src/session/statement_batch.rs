//! The statements of a transaction that are sent as one request. `run` and `submit` take them as
//! their only argument.

use std::sync::Arc;

use dqlite_client::internal::fd::{self, Form};
use dqlite_proto::batch::StatementReply;
use dqlite_proto::{Params, RequestKind, RowsFrame};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};

use crate::errors;
use crate::gil::enter;
use crate::session::commit_wait::CommitWait;
use crate::session::connection::Connection;
use crate::session::lost_request::LostRequest;
use crate::session::pending_statement::Payload;
use crate::statement::{self, Statement};
use crate::values::decode::{Collector, Rowcount};
use crate::values::encode;
use crate::values::result_shape::ResultShape;

/// The rows of a statement, its number of changed rows, and the id of the last inserted row.
type StatementResult = (Py<PyAny>, i64, Option<i64>);

/// The statements of a transaction; the stub has the documentation.
#[pyclass(frozen, name = "Batch", module = "dqlite._native")]
pub(crate) struct StatementBatch {
    statements: Vec<Arc<Statement>>,
    /// All statements, as one statement that writes.
    whole: Arc<Statement>,
    /// The parameters of the request; `None` if the statements must be sent one by one.
    params: Option<Params>,
    /// The number of parameters of all statements.
    #[pyo3(get)]
    params_count: usize,
}

/// Returns the statement for the arguments of a call, and what to send for it.
pub(crate) fn statement_and_payload(
    statement: Arc<Statement>,
    args: &Bound<'_, PyTuple>,
    strict: bool,
) -> PyResult<(Arc<Statement>, Payload)> {
    if args.len() == 1 {
        let only = args.get_item(0)?;
        if let Ok(batch) = only.cast::<StatementBatch>().map(Bound::get) {
            let refused = || errors::interface(args.py(), "this batch is not one request");
            let params = batch.params.clone().ok_or_else(refused)?;
            return Ok((Arc::clone(&batch.whole), Payload::Params(params)));
        }
        if let Ok(CommitWait(wait)) = only.cast().map(Bound::get) {
            let wait = Statement::without_parameters(fd::Statement::of_form(Form::Wait(*wait)));
            return Ok((Arc::new(wait), Payload::Params(Params::new())));
        }
        if let Ok(lost) = only.cast::<LostRequest>().map(Bound::get) {
            return Ok((Arc::clone(&lost.statement), Payload::Question(lost.doubt)));
        }
    }
    let params = encode::parameters(&statement, args, strict)?;
    Ok((statement, Payload::Params(params)))
}

/// Returns false if the call has an empty result without a request, and an error if the circuit
/// breaker refuses its statement.
pub(crate) fn must_send(
    py: Python<'_>,
    connection: &Connection,
    statement: &Statement,
    payload: &Payload,
) -> PyResult<bool> {
    // A question runs no statement. And an empty result would say that a batch has changed nothing.
    if matches!(payload, Payload::Question(_)) {
        return Ok(true);
    }
    if is_skipped(connection, statement) {
        return Ok(false);
    }
    connection.circuit_breaker.check(py, statement)?;
    Ok(true)
}

/// Returns true if the statement is empty, or needs a request that this server does not know.
fn is_skipped(connection: &Connection, statement: &Statement) -> bool {
    let kind = match statement.form {
        Form::Empty => return true,
        Form::Exec | Form::Query => return false,
        Form::Batch => RequestKind::BATCH,
        Form::Wait(_) => RequestKind::WAIT,
    };
    (connection.state().link()).is_some_and(|link| !link.session().capabilities().supports(kind))
}

#[pymethods]
impl StatementBatch {
    #[new]
    fn new(
        py: Python<'_>,
        statements: Vec<(Bound<'_, PyString>, Bound<'_, PyTuple>)>,
        strict: bool,
    ) -> PyResult<Self> {
        let _permit = enter(py);
        let (mut parsed, mut all) = (Vec::new(), Vec::new());
        for (index, (sql, args)) in statements.into_iter().enumerate() {
            let mut add = || {
                let statement = Statement::parse(py, statement::text(&sql)?)?;
                if statement.kind.controls_transaction() {
                    let text = "a batch cannot contain transaction control statements";
                    return Err(errors::programming(py, text));
                }
                all.push(encode::parameters(&statement, &args, strict)?);
                Ok(statement)
            };
            let added = add().inspect_err(|error: &PyErr| {
                // Setting the index fails only for exceptions without attributes.
                let _ = error.value(py).setattr("index", index);
            });
            parsed.push(added?);
        }

        let facts = parsed.iter().map(|one| &***one);
        let (whole, params) = fd::Statement::batch(facts.zip(&all));
        Ok(Self {
            whole: Arc::new(Statement::without_parameters(whole)),
            statements: parsed,
            params,
            params_count: all.iter().map(Params::len).sum(),
        })
    }

    /// The texts of all statements.
    #[getter]
    fn sql(&self) -> &str {
        &self.whole.sql
    }

    /// Returns true if a server may be able to run the batch as one request.
    #[getter]
    fn is_one_request(&self) -> bool {
        self.params.is_some()
    }

    /// Converts the rows of the reply.
    fn results(
        &self,
        py: Python<'_>,
        projection: &ResultShape,
        reply: Vec<(i64, i64, Option<Bound<'_, PyBytes>>)>,
    ) -> PyResult<Vec<StatementResult>> {
        let _permit = enter(py);
        let malformed = |_| errors::data(py, "the rows of a batch are malformed");
        let (mut known, mut results) = (None, Vec::new());

        for (statement, (last_insert_id, rows_affected, body)) in self.statements.iter().zip(reply)
        {
            let reply = StatementReply {
                last_insert_id,
                rows_affected,
                rows: body.map(|body| body.as_bytes().to_vec().into()),
            };
            let frame: Option<RowsFrame> = reply.frame().map_err(malformed)?;
            let rows = match frame {
                Some(frame) => {
                    let mut collector = Collector::new(py, *projection);
                    collector.take(py, &frame, &mut known).map_err(malformed)?;
                    collector.finish(py, Rowcount::None, None)?
                }
                None => PyList::empty(py).unbind().into_any(),
            };

            let affected = rows_affected.cast_unsigned();
            let (rowcount, lastrowid) = statement.numbers(affected, last_insert_id);
            results.push((rows, rowcount, lastrowid));
        }
        Ok(results)
    }
}
