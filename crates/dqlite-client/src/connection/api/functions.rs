//! The methods of a connection that define [functions](crate::function).

use std::cmp::Ordering;

use dqlite_proto::function::FunctionKind as Kind;

use super::Connection;
use crate::error::Result;
use crate::function::{Aggregate, Arguments, FunctionResult, Handler, WindowAggregate};
use crate::types::value::ToParam;

impl Connection {
    /// Defines an SQL function with this many `arguments`, or with any number for -1. It replaces
    /// one with the same name and number, and survives [`reconnect`](Self::reconnect). Nothing is
    /// sent until the next statement. For a pool, define functions in its hook for new connections.
    ///
    /// The call fails on upstream servers, which cannot call clients.
    pub fn create_function<T: ToParam>(
        &mut self,
        name: &str,
        arguments: i32,
        function: impl FnMut(Arguments<'_>) -> FunctionResult<T> + Send + 'static,
    ) -> Result<()> {
        let signature = (Kind::Scalar, name, arguments);
        self.core.define(signature, Some(Handler::scalar(function)))
    }

    /// Like [`create_function`](Self::create_function), for a function whose result depends only on
    /// its arguments. SQLite calls it less often, and allows it in indexes.
    pub fn create_deterministic_function<T: ToParam>(
        &mut self,
        name: &str,
        arguments: i32,
        function: impl FnMut(Arguments<'_>) -> FunctionResult<T> + Send + 'static,
    ) -> Result<()> {
        let signature = (Kind::Deterministic, name, arguments);
        self.core.define(signature, Some(Handler::scalar(function)))
    }

    /// Defines an aggregate function. `new` makes the state for each group, also an empty one.
    pub fn create_aggregate<A: Aggregate>(
        &mut self,
        name: &str,
        arguments: i32,
        new: impl FnMut() -> A + Send + 'static,
    ) -> Result<()> {
        let handler = Handler::aggregate(new, |_, _| Err("it is not a window function".into()));
        let signature = (Kind::Aggregate, name, arguments);
        self.core.define(signature, Some(handler))
    }

    /// Defines an aggregate function that can also be used with `OVER`.
    pub fn create_window_function<A: WindowAggregate>(
        &mut self,
        name: &str,
        arguments: i32,
        new: impl FnMut() -> A + Send + 'static,
    ) -> Result<()> {
        let handler = Handler::aggregate(new, A::inverse);
        let signature = (Kind::Window, name, arguments);
        self.core.define(signature, Some(handler))
    }

    /// Removes a function or an aggregate.
    pub fn remove_function(&mut self, name: &str, arguments: i32) -> Result<()> {
        self.core.define((Kind::Scalar, name, arguments), None)
    }

    /// Defines an order of texts, for `COLLATE name`.
    pub fn create_collation(
        &mut self,
        name: &str,
        compare: impl FnMut(&str, &str) -> Ordering + Send + 'static,
    ) -> Result<()> {
        let signature = (Kind::Collation, name, 2);
        self.core
            .define(signature, Some(Handler::collation(compare)))
    }

    /// Removes a collation.
    pub fn remove_collation(&mut self, name: &str) -> Result<()> {
        self.core.define((Kind::Collation, name, 2), None)
    }
}
