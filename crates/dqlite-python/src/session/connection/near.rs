//! The rules of the level `fresh` for Python's executors. [`Route`] has them.

use std::sync::Arc;

use dqlite_client::fd::Filled;
use dqlite_proto::fresh::Refusal;
use dqlite_proto::session::{self, Place, Route};
use dqlite_proto::{Code, Failure, Outcome, Retry};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyString;

use super::{Connection, ConnectionState};
use crate::errors;
use crate::statement::{self, Statement};

/// What a transaction has done on the near node.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct NearTransaction(Arc<session::NearTransaction>);

/// Returns where a statement runs; the stub has the documentation.
#[pyfunction]
pub(crate) fn route<'py>(
    sql: &Bound<'py, PyString>,
    leader: Option<&Connection>,
    in_transaction: Option<&Connection>,
) -> PyResult<Bound<'py, PyString>> {
    let py = sql.py();
    let statement = Statement::parse(py, statement::text(sql)?)?;

    let route = match (in_transaction, leader) {
        (Some(near), _) => route_in_transaction(&statement, near, leader),
        (None, None) => Route::of(statement.kind, &statement.sql, Place::Outside(None)),
        (None, Some(leader)) => match leader.state().link() {
            Some(link) => Route::of(
                statement.kind,
                &statement.sql,
                Place::Outside(Some(link.session())),
            ),
            None => Route::Leader,
        },
    };

    let name = match route {
        Route::Near => intern!(py, "near"),
        Route::Leader => intern!(py, "leader"),
        Route::Nowhere => intern!(py, "nowhere"),
    };
    Ok(name.clone())
}

fn route_in_transaction(
    statement: &Statement,
    near: &Connection,
    leader: Option<&Connection>,
) -> Route {
    let (kind, sql) = (statement.kind, &statement.sql);
    let mut near = near.state();
    let Some(link) = near.link().filter(|it| !it.session().is_lost()) else {
        return Route::of(kind, sql, Place::LostTransaction);
    };

    let mut leader = leader.map(Connection::state);
    let leader = leader
        .as_mut()
        .and_then(|it| it.link())
        .map(|it| it.session());
    match Route::of(kind, sql, Place::NearTransaction) {
        Route::Near if link.session_mut().moves_before(kind, sql, leader) => Route::Leader,
        route => route,
    }
}

/// Returns why the leader must run a statement with this failure; the stub has the documentation.
#[pyfunction]
pub(crate) fn refusal(code: u64, message: String) -> Option<&'static str> {
    let code = Code(code);
    Refusal::of(&Failure { code, message }).map(|refusal| match refusal {
        Refusal::Statement => "statement",
        Refusal::Node => "node",
    })
}

impl ConnectionState {
    /// The transaction of a near session, or the one that a lost session with the leader carried.
    /// A near session asks for the evidence together with its next statement.
    pub(crate) fn near_transaction(&mut self) -> Option<NearTransaction> {
        let transaction = match self.link() {
            Some(link) if link.session().is_near() => link.session_mut().begin_move(),
            _ => self.successor.near_transaction(),
        };
        transaction.map(NearTransaction)
    }
}

impl Connection {
    /// Continues a transaction of the near node. Returns false if this session has ended.
    pub(crate) fn continue_transaction(
        &self,
        py: Python<'_>,
        NearTransaction(transaction): &NearTransaction,
    ) -> PyResult<bool> {
        let has_event_loop = self.affinity.event_loop(py).is_some();
        let mut state = self.state();
        let Some(link) = state.link() else {
            return Ok(false);
        };

        // This session was idle while the near node answered, and its leader may be gone. An event
        // loop has noticed that by itself.
        let is_unwatched = link.session().is_idle() && !has_event_loop;
        if link.session().is_lost()
            || (is_unwatched && !matches!(link.fill(), Ok(Filled::WouldBlock)))
        {
            return Ok(false);
        }

        if let Err(violation) = link.session_mut().carry(Arc::clone(transaction)) {
            drop(state);
            let error =
                errors::ExceptionBuilder::new(py, "OperationalError", violation.to_string());
            return Err(error.outcome(Outcome::NotSent, Retry::Transaction).error());
        }
        Ok(true)
    }
}
