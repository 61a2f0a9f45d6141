//! A write whose reply was lost with its session. `run` and `submit` take it as their only
//! argument, and ask a later leader for that reply.

use std::sync::Arc;

use dqlite_proto::outcome::RequestContext;
use dqlite_proto::{Answer, Code, Doubt, Failure};
use pyo3::prelude::*;

use crate::errors;
use crate::statement::Statement;

/// A request in doubt; the stub has the documentation.
#[pyclass(frozen, name = "Doubt", module = "dqlite._native")]
pub(crate) struct LostRequest {
    pub(crate) doubt: Doubt,
    pub(crate) statement: Arc<Statement>,
    pub(crate) context: RequestContext,
}

#[pymethods]
impl LostRequest {
    #[getter]
    const fn retry_if_absent(&self) -> &'static str {
        let (_, retry) = self.doubt.after_absence(self.context);
        errors::retry_word(retry)
    }

    #[staticmethod]
    fn answer_of(code: u64, message: String) -> &'static str {
        let code = Code(code);
        match Answer::of(&Failure { code, message }) {
            Answer::Reply => "reply",
            Answer::Absent => "absent",
            Answer::AskAgain => "ask_again",
            Answer::Unknown => "unknown",
        }
    }
}
