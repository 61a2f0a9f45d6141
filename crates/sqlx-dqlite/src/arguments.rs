//! The bound values of a query, and which parameter gets which.

use dqlite_client::proto::sql::{Parameters, Tokens};
use dqlite_client::proto::{self, Value};
use sqlx_core::encode::{Encode, IsNull};
use sqlx_core::error::BoxDynError;
use sqlx_core::types::Type;

use crate::Dqlite;

/// The bound values of a query.
#[derive(Clone, Debug, Default)]
pub struct DqliteArguments(pub(crate) Vec<Value>);

/// The values for one statement. As in sqlx's SQLite driver, a parameter without a value is NULL.
#[derive(Clone, Copy)]
pub(crate) struct Bindings<'a>(&'a [Value]);

impl DqliteArguments {
    #[expect(clippy::unnecessary_wraps, reason = "it ends each `Encode`")]
    pub(crate) fn push(&mut self, value: Value) -> Result<IsNull, BoxDynError> {
        self.0.push(value);
        Ok(IsNull::No)
    }

    /// In a script, each `?` takes the next value, and `?1` always the first. `taken` counts the
    /// `?` of the earlier statements.
    pub(crate) fn of_statement(&self, sql: &str, taken: &mut usize) -> Bindings<'_> {
        let is_plain = |token: &proto::sql::Token<'_>| token.text == b"?";
        let plain = Tokens::new(sql.as_bytes()).filter(is_plain).count();
        let first = if plain > 0 { *taken } else { 0 };
        *taken += plain;
        Bindings(self.0.get(first..).unwrap_or_default())
    }

    pub(crate) fn all(&self) -> Bindings<'_> {
        Bindings(&self.0)
    }
}

impl sqlx_core::arguments::Arguments for DqliteArguments {
    type Database = Dqlite;

    fn reserve(&mut self, additional: usize, _: usize) {
        self.0.reserve(additional);
    }

    fn add<'t, T>(&mut self, value: T) -> Result<(), BoxDynError>
    where
        T: Encode<'t, Dqlite> + Type<Dqlite>,
    {
        let before = self.0.len();
        let encoded = value.encode(self);
        if encoded.inspect_err(|_| self.0.truncate(before))?.is_null() {
            self.0.push(Value::Null);
        }
        Ok(())
    }

    fn len(&self) -> usize {
        self.0.len()
    }
}

impl dqlite_client::Params for Bindings<'_> {
    fn write(self, wanted: &Parameters<'_>, out: &mut proto::Params) -> dqlite_client::Result<()> {
        let count = wanted.positional_values().map_or(0, |it| it.count()) as usize;
        if let Some(values) = self.0.get(..count) {
            return values.write(wanted, out);
        }
        let mut padded = self.0.to_vec();
        padded.resize(count.min(MAX_PARAMETERS), Value::Null);
        padded.write(wanted, out)
    }
}

/// SQLite refuses a higher number in `?NUMBER`.
const MAX_PARAMETERS: usize = 250_000;
