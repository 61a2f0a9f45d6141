//! SQL functions, aggregates and collations that are closures of the client.
//!
//! The node calls the client back while a statement runs, so each call costs a round trip. The
//! closure runs in the thread or task that waits for the statement. An error or a panic in it fails
//! the statement. See `Connection::create_function`.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use dqlite_proto::function::{Call, Definitions, FunctionKind, Method, Signature};
use dqlite_proto::{Code, Failure, Params, ParamsRef, Session, ValueRef};

use crate::error::{Error, Result};
use crate::types::value::{self, FromValue, ToParam};

/// The result of a function. The text of an error becomes the failure of the statement.
pub type FunctionResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The arguments of a call.
#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a>(ParamsRef<'a>);

/// The state of an aggregate function for one group of rows.
pub trait Aggregate: Send + 'static {
    /// The type of the result.
    type Output: ToParam;

    /// Adds a row.
    fn step(&mut self, arguments: Arguments<'_>) -> FunctionResult<()>;

    /// Returns the result for the rows so far.
    fn value(&mut self) -> FunctionResult<Self::Output>;
}

/// An aggregate that can also be used with `OVER`.
pub trait WindowAggregate: Aggregate {
    /// Removes the oldest row.
    fn inverse(&mut self, arguments: Arguments<'_>) -> FunctionResult<()>;
}

impl<'a> Arguments<'a> {
    /// The number of arguments.
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if there are none.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The arguments in order.
    pub fn values(&self) -> impl Iterator<Item = ValueRef<'a>> + use<'a> {
        self.0.values()
    }

    /// Converts an argument, as [`Row::get`](crate::Row::get) converts a column.
    pub fn get<T: FromValue>(&self, index: usize) -> Result<T> {
        let missing = || Error::usage(format!("no argument {index} among {}", self.len()));
        let value = self.values().nth(index).ok_or_else(missing)?;
        T::from_value(value).ok_or_else(|| {
            let (what, wanted) = (value::name(value), T::NAME);
            Error::convert(format!(
                "argument {index} holds {what} and cannot be read as {wanted}"
            ))
        })
    }
}

/// Answers the calls of one function, given the number of their request.
pub(crate) struct Handler(Box<HandlerFn>);

type HandlerFn = dyn FnMut(u64, &Call) -> FunctionResult<Params> + Send;

impl Handler {
    pub(crate) fn scalar<T: ToParam>(
        mut function: impl FnMut(Arguments<'_>) -> FunctionResult<T> + Send + 'static,
    ) -> Self {
        Self(Box::new(move |_, call| {
            encode(&function(Arguments(call.arguments()))?)
        }))
    }

    pub(crate) fn collation(
        mut compare: impl FnMut(&str, &str) -> Ordering + Send + 'static,
    ) -> Self {
        Self::scalar(move |texts| {
            Ok(compare(&texts.get::<String>(0)?, &texts.get::<String>(1)?) as i8)
        })
    }

    pub(crate) fn aggregate<A: Aggregate>(
        mut new: impl FnMut() -> A + Send + 'static,
        inverse: fn(&mut A, Arguments<'_>) -> FunctionResult<()>,
    ) -> Self {
        let (mut seen, mut states) = (0, HashMap::new());
        Self(Box::new(move |request, call| {
            // A cancelled statement leaves its states behind.
            if std::mem::replace(&mut seen, request) != request {
                states.clear();
            }

            let mut state = states.remove(&call.state).unwrap_or_else(&mut new);
            let arguments = Arguments(call.arguments());
            let result = match call.method {
                Method::Step => state.step(arguments).map(|()| Params::new()),
                Method::Inverse => inverse(&mut state, arguments).map(|()| Params::new()),
                Method::Call | Method::Value | Method::Final => encode(&state.value()?),
            };

            if call.method != Method::Final {
                states.insert(call.state, state);
            }
            result
        }))
    }
}

fn encode(value: &impl ToParam) -> FunctionResult<Params> {
    let mut tuple = Params::new();
    tuple.push_any(value.to_param()?.as_ref())?;
    Ok(tuple)
}

/// The functions of a connection, which all its sessions use in turn.
#[derive(Default)]
pub(crate) struct Functions {
    pub(crate) definitions: Arc<Definitions>,
    /// The names and handlers by id.
    handlers: Mutex<HashMap<u64, (String, Handler)>>,
    /// Counts the requests that have made calls, in all sessions.
    requests: AtomicU64,
}

impl Functions {
    /// Defines a function, or removes it if there is no handler.
    pub(crate) fn set(
        &self,
        (kind, name, arguments): (FunctionKind, &str, i32),
        handler: Option<Handler>,
    ) -> Result<()> {
        let signature = Signature {
            kind,
            name: name.to_owned(),
            arguments,
        };
        let id = self.definitions.set(signature, handler.is_some())? as u64;
        let mut handlers = self.handlers.lock().unwrap_or_else(PoisonError::into_inner);
        match handler {
            Some(handler) => handlers.insert(id, (name.to_owned(), handler)),
            None => handlers.remove(&id),
        };
        Ok(())
    }

    /// Answers the call that the server waits for. Returns false if there is none.
    pub(crate) fn serve(&self, session: &mut Session) -> bool {
        let Some((call, is_first)) = session.take_call() else {
            return false;
        };
        self.requests.fetch_add(is_first.into(), Relaxed);
        let result = self.run(&call).map_err(|message| Failure {
            code: Code::ERROR,
            message,
        });
        session.answer(&call, result);
        true
    }

    fn run(&self, call: &Call) -> Result<Params, String> {
        let mut handlers = self.handlers.lock().unwrap_or_else(PoisonError::into_inner);
        let (name, Handler(handler)) = handlers
            .get_mut(&call.function)
            .ok_or("the function was removed")?;
        match catch_unwind(AssertUnwindSafe(|| {
            handler(self.requests.load(Relaxed), call)
        })) {
            Ok(result) => result.map_err(|error| format!("{name} has failed: {error}")),
            Err(_) => Err(format!("{name} has panicked")),
        }
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.definitions.fmt(f)
    }
}
