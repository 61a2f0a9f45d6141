//! The [decider](dqlite_client::internal::decider) of a connection, for Python's executors.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_client::internal::decider::{
    self, Block, COMMITTED_WITHOUT_REPLY, Cause, LostTransaction, Policy, Request, Sessions,
    Setback, Socket, Step, Verdict,
};
use dqlite_proto::fresh::Refusal;
use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session::Route;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure, Outcome, Retry, Successor};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::errors;
use crate::gil::enter;
use crate::gil::once::intern;
use crate::random::random;
use crate::session::config::Config;
use crate::session::connection::{Connection, NearTransaction};
use crate::session::lost_request::LostRequest;
use crate::statement::{self, Statement};

/// The name of a step, and its argument.
type PyStep = (&'static str, Py<PyAny>);

/// Decides for one connection; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Decider {
    core: Mutex<decider::Decider>,
    config: Py<Config>,
}

/// The attempts of one request; the stub has the documentation.
#[pyclass(module = "dqlite._native")]
pub(crate) struct Call {
    core: decider::Call,
    /// The write whose reply was lost last.
    lost: Option<Py<LostRequest>>,
}

/// What the decider needs to know of an exception.
struct Facts {
    cause: String,
    /// It has a meaning only if a server has sent the exception.
    failure: Failure,
    outcome: String,
    retry: String,
}

impl Facts {
    fn of(error: &Bound<'_, PyAny>) -> PyResult<Self> {
        let (cause, code, message, outcome, retry) = error.extract()?;
        let code = Code(code);
        Ok(Self {
            cause,
            failure: Failure { code, message },
            outcome,
            retry,
        })
    }

    /// A word that is not known permits the least.
    fn setback(&self) -> Setback<'_> {
        let outcomes = [Outcome::NotSent, Outcome::Refused];
        let retries = [Retry::Here, Retry::Elsewhere, Retry::Transaction];

        Setback {
            cause: match self.cause.as_str() {
                "failure" => Cause::Failure(&self.failure),
                "loss" => Cause::Loss,
                _ => Cause::Other,
            },
            outcome: (outcomes.into_iter())
                .find(|it| errors::outcome_word(*it) == self.outcome)
                .unwrap_or(Outcome::Unknown),
            retry: (retries.into_iter())
                .find(|it| errors::retry_word(*it) == self.retry)
                .unwrap_or(Retry::No),
            doubt: None,
        }
    }
}

#[pymethods]
impl Call {
    #[new]
    fn new(seconds: Option<f64>, busy_seconds: f64) -> Self {
        let mut core = decider::Call::until(seconds.map(after));
        if busy_seconds > 0.0 {
            core = core.waiting_for_lock(after(busy_seconds));
        }
        Self { core, lost: None }
    }
}

impl Call {
    fn to_python(&self, py: Python<'_>, step: Step) -> PyResult<PyStep> {
        let advice = |retry| errors::retry_word(retry).into_py_any(py);
        Ok(match step {
            Step::Send => ("send", py.None()),
            Step::Wait(pause) => ("wait", pause.as_secs_f64().into_py_any(py)?),
            Step::LeaveNear(refusal) => ("leave_near", (refusal == Refusal::Node).into_py_any(py)?),
            Step::Open(pause) => ("open", pause.as_secs_f64().into_py_any(py)?),
            Step::BeginAgain(sql) => ("begin_again", sql.into_py_any(py)?),
            Step::Carry(transaction) => ("carry", NearTransaction(transaction).into_py_any(py)?),
            Step::Ask(_) => ("ask", self.lost.as_ref().into_py_any(py)?),
            Step::Adopt => ("adopt", py.None()),
            Step::Return => ("return", py.None()),
            Step::RolledBack => ("rolled_back", py.None()),
            Step::Fail(Verdict::Stands(retry) | Verdict::NoSession(retry)) => {
                ("fail", advice(retry)?)
            }
            Step::Fail(Verdict::Absent(retry)) => ("absent", advice(retry)?),
            Step::Fail(Verdict::Committed) => {
                ("committed", COMMITTED_WITHOUT_REPLY.into_py_any(py)?)
            }
        })
    }
}

impl Decider {
    fn core(&self) -> MutexGuard<'_, decider::Decider> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the near session can run this statement at once. Only a query can, because a
    /// COMMIT may have to succeed without any session.
    pub(crate) fn keeps_near(
        &self,
        statement: &Statement,
        near: &Connection,
        leader: Option<&Connection>,
    ) -> bool {
        statement.kind == StatementKind::Select
            && !self.core().needs_leader()
            && self.route_of(statement, Some(near), leader) == Route::Near
            && self.config.get().wants_near_node()
    }

    fn route_of(
        &self,
        statement: &Statement,
        near: Option<&Connection>,
        leader: Option<&Connection>,
    ) -> Route {
        let mut near = near.map(Connection::state);
        let mut leader_state = leader.map(Connection::state);
        let leader_link = leader_state.as_mut().and_then(|it| it.link());
        let leader_session = leader_link.map(|it| it.session());

        let sessions = match near.as_mut().filter(|it| it.transaction().is_open()) {
            Some(near) => match near.link() {
                Some(link) => Sessions::of(link.session(), leader_session),
                None => Sessions::LostNearTransaction,
            },
            None if leader.is_some() && leader_session.is_none() => Sessions::LostLeader,
            None => Sessions::Outside(leader_session),
        };
        self.core().route(statement.kind, &statement.sql, sessions)
    }
}

#[pymethods]
impl Decider {
    #[new]
    fn new(config: Py<Config>) -> Self {
        let search_time = duration(config.get().connect_timeout());
        let core = decider::Decider::new(Policy::of_python(search_time), random());
        Self {
            core: Mutex::new(core),
            config,
        }
    }

    fn route<'py>(
        &self,
        sql: &Bound<'py, PyString>,
        near: Option<&Connection>,
        leader: Option<&Connection>,
    ) -> PyResult<Bound<'py, PyString>> {
        let py = sql.py();
        let statement = Statement::parse(py, statement::text(sql)?)?;

        let name = match self.route_of(&statement, near, leader) {
            Route::Near => intern!(py, "near"),
            Route::Leader => intern!(py, "leader"),
            Route::Nowhere => intern!(py, "nowhere"),
        };
        Ok(name.clone())
    }

    fn stays_near(
        &self,
        sql: &Bound<'_, PyString>,
        near: &Connection,
        leader: Option<&Connection>,
    ) -> bool {
        // The usual path reports a text that is no statement.
        let statement = statement::text(sql).and_then(|text| Statement::parse(sql.py(), text));
        statement.is_ok_and(|it| self.keeps_near(&it, near, leader))
    }

    fn require_leader(&self) {
        self.core().require_leader();
    }

    fn switch_sessions(&self) {
        self.core().switch_sessions();
    }

    fn begin_loan(&self, leader: Option<&Connection>) {
        self.core().begin_loan();
        if let Some(leader) = leader {
            leader.state().begin_loan();
        }
    }

    #[getter]
    fn lost_transaction(&self) -> &'static str {
        match self.core().lost_transaction() {
            LostTransaction::Unreported => "unreported",
            LostTransaction::Reported => "reported",
            LostTransaction::Ended => "ended",
        }
    }

    fn end_transaction(&self) {
        self.core().end_transaction();
    }

    #[getter]
    fn has_lost_objects(&self) -> bool {
        self.core().has_lost_objects()
    }

    fn take_lost_objects(&self) -> Vec<String> {
        let objects = self.core().take_lost_objects();
        objects.into_iter().map(String::from).collect()
    }

    #[pyo3(signature = (call, session, sql, error, *, is_broken, reconnect))]
    fn request_failed(
        &self,
        mut call: PyRefMut<'_, Call>,
        session: Option<&Connection>,
        sql: Option<&Bound<'_, PyString>>,
        error: &Bound<'_, PyAny>,
        is_broken: bool,
        reconnect: bool,
    ) -> PyResult<PyStep> {
        let _permit = enter(call.py());
        let py = call.py();
        let facts = Facts::of(error)?;
        let mut setback = facts.setback();

        let statement = sql.and_then(|it| Statement::parse(py, statement::text(it).ok()?).ok());
        let mut request = Request {
            kind: statement.map(|it| it.kind),
            context: RequestContext {
                effect: Effect::Read,
                in_transaction: is_broken,
                one_query: false,
            },
            block: if is_broken {
                Block::Broken
            } else {
                Block::None
            },
        };

        let mut socket = Socket::Lost(Successor::default());
        if let Some(session) = session {
            let mut state = session.state();
            request.context.in_transaction |= state.transaction().is_open();
            socket = match state.successor_if_lost() {
                _ if session.is_near() => Socket::Near,
                Some(successor) => Socket::Lost(successor.clone()),
                None => Socket::Live,
            };

            // Before an error that has sent nothing, the doubt is that of an abandoned call.
            let lost = state.lost_request.take();
            drop(state);
            if let Some(lost) = lost.filter(|_| setback.outcome != Outcome::NotSent) {
                (setback.doubt, request.context) = (Some(lost.doubt), lost.context);
                call.lost = Some(Py::new(py, lost)?);
            }
        }

        let mut core = self.core();
        core.policy = Policy::of_python(core.policy.search_time);
        if !reconnect {
            core.policy.max_sessions = 0;
        }
        let step = core.request_failed(&mut call.core, request, setback, socket, Instant::now());
        drop(core);
        call.to_python(py, step)
    }

    fn step_succeeded(&self, mut call: PyRefMut<'_, Call>) -> PyResult<PyStep> {
        let step = self.core().step_succeeded(&mut call.core);
        call.to_python(call.py(), step)
    }

    fn step_failed(
        &self,
        mut call: PyRefMut<'_, Call>,
        error: &Bound<'_, PyAny>,
    ) -> PyResult<PyStep> {
        let _permit = enter(call.py());
        let facts = Facts::of(error)?;
        let setback = facts.setback();
        let step = (self.core()).step_failed(&mut call.core, setback, Instant::now());
        call.to_python(call.py(), step)
    }
}

/// A time that is negative has passed, and one that is too long counts as ten years.
fn duration(seconds: f64) -> Duration {
    const LONGEST: Duration = Duration::from_hours(24 * 3650);
    Duration::try_from_secs_f64(seconds.max(0.0)).map_or(LONGEST, |it| it.min(LONGEST))
}

fn after(seconds: f64) -> Instant {
    Instant::now() + duration(seconds)
}
