//! Makes the calls of one session, and remembers what has gone wrong in the running statement.

use std::sync::Arc;

use dqlite_proto::encoding::Reader;
use dqlite_proto::function::{Call, Method};
use dqlite_proto::{Code, Failure, Params, ParamsRef, ValueRef};
use dqlite_store::Connection;
use dqlite_store::rusqlite::InterruptHandle;
use parking_lot::Mutex;

use crate::channel::{Channel, NoResult};
use crate::session::failures::{self, failure};

pub(super) struct Caller {
    channel: Arc<Channel>,
    interrupt: InterruptHandle,
    max_call_bytes: usize,
    state: Mutex<State>,
}

struct State {
    is_enabled: bool,
    /// The number of aggregate states so far.
    states: u64,
    report: Report,
}

/// What the calls of one statement have done.
#[derive(Default)]
pub(super) struct Report {
    pub(super) has_called: bool,
    pub(super) fault: Option<Fault>,
}

/// A failure that ends the statement, whatever SQLite makes of it. No call follows it.
pub(super) enum Fault {
    /// A collation cannot report its error to SQLite.
    Collation(String),
    NoResult(Failure),
}

/// The function of a call.
pub(super) struct Function {
    pub(super) caller: Arc<Caller>,
    pub(super) id: u64,
    pub(super) name: String,
}

/// The result of a function, as it has arrived.
pub(super) struct Returned(Vec<u8>);

impl Caller {
    pub(super) fn new(
        channel: Arc<Channel>,
        interrupt: InterruptHandle,
        max_call_bytes: usize,
    ) -> Self {
        let state = State {
            is_enabled: true,
            states: 0,
            report: Report::default(),
        };
        Self {
            channel,
            interrupt,
            max_call_bytes,
            state: Mutex::new(state),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.state.lock().is_enabled
    }

    pub(super) fn without_calls<T>(&self, work: impl FnOnce() -> T) -> T {
        let was_enabled = std::mem::replace(&mut self.state.lock().is_enabled, false);
        let result = work();
        self.state.lock().is_enabled = was_enabled;
        result
    }

    pub(super) fn take_report(&self) -> Report {
        std::mem::take(&mut self.state.lock().report)
    }

    /// Returns a number for the state of an aggregate.
    pub(super) fn new_state(&self) -> u64 {
        let mut state = self.state.lock();
        state.states += 1;
        state.states
    }

    /// Ends the statement, because its order is wrong from now on.
    pub(super) fn fail_collation(&self, why: String) {
        let mut state = self.state.lock();
        state.report.fault.get_or_insert(Fault::Collation(why));

        // An attempt without calls is followed by another one. But SQLite's interrupt lasts while
        // any statement is active, and an R-tree keeps one active until its transaction ends.
        if state.is_enabled || !Connection::interrupt_running_statement() {
            self.interrupt.interrupt();
        }
    }
}

impl Function {
    /// Calls a function whose results the statement depends on.
    pub(super) fn call<'v>(
        &self,
        method: Method,
        state: u64,
        arguments: impl IntoIterator<Item = ValueRef<'v>>,
    ) -> Result<Returned, Failure> {
        self.caller.state.lock().report.has_called = true;
        self.ask(method, state, arguments)
    }

    pub(super) fn ask<'v>(
        &self,
        method: Method,
        state: u64,
        arguments: impl IntoIterator<Item = ValueRef<'v>>,
    ) -> Result<Returned, Failure> {
        let caller = &*self.caller;
        let mut own = caller.state.lock();
        if !own.is_enabled || own.report.fault.is_some() {
            return Err(failure(Code::ERROR, "the client cannot be called"));
        }

        let mut tuple = Params::new();
        let pushed = arguments.into_iter().try_for_each(|it| tuple.push_any(it));
        if pushed.is_err() || tuple.values_size() > caller.max_call_bytes {
            return Err(failure(Code::TOOBIG, "string or blob too big"));
        }

        let message = |number| {
            Call::message(number, (self.id, method, state), tuple.as_ref())
                .expect("the size of a call is limited")
        };
        let failure = match caller.channel.call(message) {
            Ok(body) => return Returned(body).checked(),
            Err(why) => self.explain(&why),
        };

        // SQLite can drop the error, as it does for an authorizer. The fault ends the statement all
        // the same.
        own.report.fault = Some(Fault::NoResult(failure.clone()));
        Err(failure)
    }

    fn explain(&self, why: &NoResult) -> Failure {
        match why {
            NoResult::Cancelled(why) => failures::cancelled(*why),
            NoResult::Stopping => failures::not_leader(),
            NoResult::Timeout(timeout) => Failure::ending_session(format_args!(
                "the client has not answered a call of {} for {} s (progress_timeout)",
                self.name,
                timeout.as_secs_f64()
            )),
        }
    }
}

impl Returned {
    pub(super) fn value(&self) -> ValueRef<'_> {
        self.decode().map_or(ValueRef::Null, |(_, value)| value)
    }

    /// Returns the client's failure as an error. Its code must not steer SQLite or the session.
    fn checked(self) -> Result<Self, Failure> {
        Err(match self.decode() {
            Some((Code::OK, _)) => return Ok(self),
            Some((Code::TOOBIG, _)) => failure(Code::TOOBIG, "string or blob too big"),
            Some((_, ValueRef::Text(text))) => failure(Code::ERROR, String::from_utf8_lossy(text)),
            Some(_) => failure(Code::ERROR, "a function of the client has failed"),
            None => failure(Code::ERROR, "the result of a function is malformed"),
        })
    }

    fn decode(&self) -> Option<(Code, ValueRef<'_>)> {
        let mut reader = Reader::new(&self.0);
        let code = Code(reader.u64().ok()?);
        let value = ParamsRef::decode(0, &mut reader).ok()?.values().next();
        Some((code, value.unwrap_or(ValueRef::Null)))
    }
}
