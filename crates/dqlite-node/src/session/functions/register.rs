//! Gives SQLite the callbacks that stand for the functions of a client.

use std::cmp::Ordering;
use std::ffi::c_int;
use std::sync::Arc;

use dqlite_proto::function::{FunctionKind, Method, Signature};
use dqlite_proto::{Code, Failure, ValueRef};
use dqlite_store::rusqlite::functions::{Aggregate, Context, FunctionFlags, WindowAggregate};
use dqlite_store::rusqlite::types::{self, Assign, ToSql};
use dqlite_store::rusqlite::{Error, Result, ffi};
use dqlite_store::{Action, Connection};

use super::caller::{Caller, Function, Returned};
use crate::session::bind::{from_sqlite, to_sqlite};

pub(super) fn add(
    connection: &Connection,
    caller: &Arc<Caller>,
    id: u64,
    signature: &Signature,
) -> Result<()> {
    let (sqlite, name, count) = (connection.sqlite(), &*signature.name, signature.arguments);
    let function = Function {
        caller: Arc::clone(caller),
        id,
        name: match signature.kind {
            FunctionKind::Authorizer => "the authorizer".to_owned(),
            FunctionKind::Collation => format!("the collation {name}"),
            _ => format!("{name}()"),
        },
    };

    let mut flags = FunctionFlags::SQLITE_UTF8;
    if signature.kind == FunctionKind::Deterministic {
        flags |= FunctionFlags::SQLITE_DETERMINISTIC;
    }

    match signature.kind {
        FunctionKind::Scalar | FunctionKind::Deterministic => {
            sqlite.create_scalar_function(name, count, flags, move |context| {
                function.call_with(Method::Call, 0, context)
            })
        }
        FunctionKind::Aggregate => sqlite.create_aggregate_function(name, count, flags, function),
        FunctionKind::Window => sqlite.create_window_function(name, count, flags, function),
        FunctionKind::Collation => {
            sqlite.create_collation(name, move |left, right| function.compare(left, right))
        }
        FunctionKind::Authorizer => {
            connection.set_authorizer(Some(Arc::new(move |action| function.authorize(action))))
        }
    }
}

pub(super) fn remove(connection: &Connection, signature: &Signature) -> Result<()> {
    let (sqlite, name) = (connection.sqlite(), &*signature.name);
    match signature.kind {
        FunctionKind::Collation => sqlite.remove_collation(name),
        FunctionKind::Authorizer => connection.set_authorizer(None),
        _ => sqlite.remove_function(name, signature.arguments),
    }
}

impl Function {
    fn call_with(&self, method: Method, state: u64, context: &Context<'_>) -> Result<Returned> {
        let arguments = (0..context.len()).map(|index| from_sqlite(context.get_raw(index)));
        self.call(method, state, arguments).map_err(sqlite_error)
    }

    fn compare(&self, left: &str, right: &str) -> Ordering {
        let texts = [left, right].map(|text| ValueRef::Text(text.as_bytes()));
        let why = match self.call(Method::Call, 0, texts) {
            Ok(returned) => match returned.value() {
                ValueRef::Integer(sign) => return sign.cmp(&0),
                _ => format!("{} has not returned an integer", self.name),
            },
            Err(failure) => failure.message,
        };

        self.caller.fail_collation(why);
        Ordering::Equal
    }

    fn authorize(&self, action: &Action<'_>) -> c_int {
        if !self.caller.is_enabled() {
            return ffi::SQLITE_OK;
        }

        let names = [action.first, action.second, action.database, action.inside];
        let names = names.map(|name| name.map_or(ValueRef::Null, ValueRef::Text));
        let arguments = [ValueRef::Integer(action.code.into())].into_iter();
        let returned = self.ask(Method::Call, 0, arguments.chain(names));

        // An authorizer that fails, or returns nonsense, must not allow anything.
        match returned.as_ref().map(Returned::value) {
            Ok(ValueRef::Integer(verdict)) => verdict.try_into().unwrap_or(ffi::SQLITE_DENY),
            _ => ffi::SQLITE_DENY,
        }
    }
}

/// The state is in the client. SQLite keeps its number.
impl Aggregate<u64, Returned> for Function {
    fn init(&self, _: &mut Context<'_>) -> Result<u64> {
        Ok(self.caller.new_state())
    }

    fn step(&self, context: &mut Context<'_>, state: &mut u64) -> Result<()> {
        self.call_with(Method::Step, *state, context).map(drop)
    }

    fn finalize(&self, context: &mut Context<'_>, state: Option<u64>) -> Result<Returned> {
        self.call_with(Method::Final, state.unwrap_or(0), context)
    }
}

impl WindowAggregate<u64, Returned> for Function {
    fn value(&self, state: Option<&mut u64>) -> Result<Returned> {
        let state = state.map_or(0, |state| *state);
        self.call(Method::Value, state, []).map_err(sqlite_error)
    }

    fn inverse(&self, context: &mut Context<'_>, state: &mut u64) -> Result<()> {
        self.call_with(Method::Inverse, *state, context).map(drop)
    }
}

impl ToSql for Returned {
    fn to_sql(&self, assign: Assign<'_>) -> Result<()> {
        let value = to_sqlite(self.value()).unwrap_or(types::ValueRef::Null);
        value.to_sql(assign)
    }
}

/// An error keeps its code only if it has no text. Rusqlite sets the text after the code, and that
/// resets the code.
fn sqlite_error(failure: Failure) -> Error {
    match failure.code {
        Code::TOOBIG => Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_TOOBIG), None),
        _ => Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(failure.message)),
    }
}
