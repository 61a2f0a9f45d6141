//! The functions, collations and authorizer that a client has defined for its session.

mod caller;
mod register;
pub(super) mod schema_marks;

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use dqlite_proto::function::{self, FunctionKind};
use dqlite_proto::{Code, Failure, ParamsRef};
use dqlite_store::Connection;

use self::caller::{Caller, Fault};
use super::failures::{failure, of_sqlite};
use crate::channel::Channel;

pub(super) struct Functions<'a> {
    channel: &'a Arc<Channel>,
    connection: &'a Connection,
    max_call_bytes: usize,
    /// Absent until the first definition, so that other sessions pay nothing.
    caller: OnceCell<Arc<Caller>>,
    has_authorizer: Cell<bool>,
    /// The built-in functions that the client has replaced.
    replaced: RefCell<Vec<&'static str>>,
    /// The names of all that the client has ever defined, in lower case.
    names: RefCell<BTreeSet<String>>,
}

impl<'a> Functions<'a> {
    pub(super) const fn new(
        channel: &'a Arc<Channel>,
        connection: &'a Connection,
        max_call_bytes: usize,
    ) -> Self {
        Self {
            channel,
            connection,
            max_call_bytes,
            caller: OnceCell::new(),
            has_authorizer: Cell::new(false),
            replaced: RefCell::new(Vec::new()),
            names: RefCell::new(BTreeSet::new()),
        }
    }

    /// Applies the tuple of a DEFINE.
    pub(super) fn define(&self, tuple: ParamsRef<'_>) -> Result<(), Failure> {
        let changes = function::changes(tuple)
            .ok_or_else(|| failure(Code::DQLITE_PARSE, "an invalid definition of a function"))?;
        let caller = self.caller.get_or_init(|| {
            let interrupt = self.connection.sqlite().get_interrupt_handle();
            let channel = Arc::clone(self.channel);
            Arc::new(Caller::new(channel, interrupt, self.max_call_bytes))
        });

        // A definition without an id removes the function.
        for (id, signature) in changes {
            let registered = match id {
                Some(id) => register::add(self.connection, caller, id, &signature),
                None => register::remove(self.connection, &signature),
            };
            registered.map_err(of_sqlite)?;
            let name = signature.name.to_ascii_lowercase();
            self.names.borrow_mut().insert(name);

            if signature.kind == FunctionKind::Authorizer {
                self.has_authorizer.set(id.is_some());
            } else if signature.kind != FunctionKind::Collation
                && let Some(name) = dqlite_store::built_in_function(&signature.name)
            {
                let mut replaced = self.replaced.borrow_mut();
                replaced.retain(|it| *it != name);
                if id.is_some() {
                    replaced.push(name);
                }
            }
        }
        Ok(())
    }

    /// Returns the statement with its [`schema_marks`].
    pub(super) fn mark<'s>(&self, sql: &'s str) -> Result<Cow<'s, str>, Failure> {
        schema_marks::add(sql, &self.replaced.borrow())
    }

    /// Returns true if the client may have a function or a collation of this name.
    pub(super) fn is_defined(&self, name: &str) -> bool {
        self.names.borrow().contains(&name.to_ascii_lowercase())
    }

    pub(super) const fn has_authorizer(&self) -> bool {
        self.has_authorizer.get()
    }

    /// Runs statements that the client does not expect, or that may run a second time. The
    /// statements fail if they need a function, and the authorizer is not asked.
    pub(super) fn without_calls<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.caller.get() {
            Some(caller) => caller.without_calls(work),
            None => work(),
        }
    }

    /// Prepares or steps one statement. Returns its result, unless a call has failed in a way that
    /// SQLite does not report, and whether the statement has called a function.
    #[inline]
    pub(super) fn watch<T>(
        &self,
        may_write: bool,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> (Result<T, Failure>, bool) {
        let Some(caller) = self.caller.get() else {
            return (work(), false);
        };
        let writes_in_transaction = may_write && !self.connection.sqlite().is_autocommit();

        // The node's own statements run outside this function, and may have left a report.
        caller.take_report();
        let result = work();
        let report = caller.take_report();

        let result = match report.fault {
            None => result,
            // Only a rollback surely removes what was written in a wrong order. Requests of the
            // same transaction may be under way, so the session ends, too.
            Some(Fault::Collation(why)) if writes_in_transaction && caller.is_enabled() => {
                Err(Failure::ending_session(why))
            }
            Some(Fault::Collation(why)) => Err(failure(Code::ERROR, why)),
            Some(Fault::NoResult(failure)) => Err(failure),
        };
        (result, report.has_called)
    }
}
