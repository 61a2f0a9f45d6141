//! The statements of a transaction that are sent as one request. `run` and `submit` take them as
//! their only argument.

use std::sync::Arc;

use dqlite_proto::batch::{self, StatementReply};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Params, RequestKind, RowsFrame};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};

use crate::errors;
use crate::session::commit_wait::CommitWait;
use crate::session::connection::Connection;
use crate::statement::{self, Form, Statement};
use crate::values::decode::{Collector, Rowcount};
use crate::values::encode;
use crate::values::result_shape::ResultShape;

/// The rows of a statement, its number of changed rows, and the id of the last inserted row.
type StatementResult = (Py<PyAny>, i64, Option<i64>);

/// The statements of a transaction; the stub has the documentation.
#[pyclass(frozen, name = "Batch", module = "dqlite._native")]
pub(crate) struct StatementBatch {
    statements: Vec<Arc<Statement>>,
    /// All of them, as one statement that writes.
    whole: Arc<Statement>,
    params: Params,
}

/// Returns the statement to send for the arguments of a call, and its parameters.
pub(crate) fn statement_and_params(
    statement: Arc<Statement>,
    args: &Bound<'_, PyTuple>,
    strict: bool,
) -> PyResult<(Arc<Statement>, Params)> {
    if args.len() == 1 {
        let only = args.get_item(0)?;
        if let Ok(batch) = only.cast::<StatementBatch>().map(Bound::get) {
            return Ok((Arc::clone(&batch.whole), batch.params.clone()));
        }
        if let Ok(CommitWait(wait)) = only.cast().map(Bound::get) {
            return Ok((Arc::new(Statement::wait(*wait)), Params::new()));
        }
    }
    let params = encode::parameters(&statement, args, strict)?;
    Ok((statement, params))
}

/// Returns true if the statement needs a request that this server does not know.
pub(crate) fn is_unsupported(connection: &Connection, statement: &Statement) -> bool {
    let kind = match statement.form() {
        Form::Sql => return false,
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
        let (mut parsed, mut all) = (Vec::new(), Params::new());
        for (index, (sql, args)) in statements.into_iter().enumerate() {
            let mut add = || {
                let statement = Statement::parse(py, statement::text(&sql)?)?;
                if statement
                    .kind()
                    .is_some_and(StatementKind::controls_transaction)
                {
                    let text = "a batch cannot contain transaction control statements";
                    return Err(errors::programming(py, text));
                }
                let params = encode::parameters(&statement, &args, strict)?;
                batch::push_statement(&mut all, statement.sql(), &params)
                    .map_err(|violation| errors::violation(py, &violation))?;
                Ok(statement)
            };
            let added = add().inspect_err(|error: &PyErr| {
                // It fails only for exceptions without attributes.
                let _ = error.value(py).setattr("index", index);
            });
            parsed.push(added?);
        }
        let texts: Vec<_> = parsed.iter().map(|one| one.sql()).collect();
        Ok(Self {
            whole: Arc::new(Statement::batch(texts.join("; "))),
            statements: parsed,
            params: all,
        })
    }

    /// The texts of all statements.
    #[getter]
    fn sql(&self) -> &str {
        self.whole.sql()
    }

    /// The number of parameters of all statements.
    #[getter]
    fn params_count(&self) -> usize {
        // Each statement has two values of its own.
        self.params.len().saturating_sub(2 * self.statements.len())
    }

    /// Returns true if a server may be able to run it as one request.
    #[getter]
    fn is_one_request(&self) -> bool {
        let kind = |one: &Statement| one.kind().unwrap_or(StatementKind::Other);
        let statements = self.statements.iter();
        batch::may_group(statements.map(|one| (kind(one), one.rolls_back())))
            && self.params.as_ref().size(1) < batch::REQUEST_BYTES_MAX
    }

    /// Converts the rows of the reply.
    fn results(
        &self,
        py: Python<'_>,
        projection: &ResultShape,
        reply: Vec<(i64, i64, Option<Bound<'_, PyBytes>>)>,
    ) -> PyResult<Vec<StatementResult>> {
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
