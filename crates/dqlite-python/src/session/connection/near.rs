//! Moves a transaction from the near node to the leader, at the level `fresh`.

use std::sync::Arc;

use dqlite_client::internal::fd::Filled;
use dqlite_proto::{Outcome, Retry, session};
use pyo3::prelude::*;

use super::{Connection, ConnectionState, Side};
use crate::errors;

/// What a transaction has done on the near node.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct NearTransaction(pub(crate) Arc<session::NearTransaction>);

impl ConnectionState {
    /// The transaction of a near session, also after its loss. A live session asks for the evidence
    /// together with its next statement.
    pub(crate) fn near_transaction(&mut self) -> Option<NearTransaction> {
        let transaction = match self.link() {
            Some(link) if link.session().is_near() => link.session_mut().begin_move(),
            _ => self.successor.near_transaction(),
        };
        transaction.map(NearTransaction)
    }
}

impl Connection {
    /// Returns true for a session with the near node, also after its end.
    pub(crate) fn is_near(&self) -> bool {
        self.side == Side::Near
    }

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
