//! The asynchronous mode.

use std::pin::Pin;

use crate::error::{Error, Result};
pub(crate) use crate::transport::tokio::TokioLink as Link;

/// The future of a transaction function: `Box::pin(async { .. })`.
pub type TransactionFuture<'t, T, E = Error> =
    Pin<Box<dyn Future<Output = Result<T, E>> + Send + 't>>;

/// The result of a function that the caller has passed.
pub(crate) type Callback<'t, T, E> = TransactionFuture<'t, T, E>;

/// Returns the future, for the caller to await.
pub(crate) const fn complete<F: Future>(future: F) -> F {
    future
}

/// Defines public methods.
macro_rules! calls {
    ($($method:item)*) => { $($method)* };
}

/// The return type of a method that ends with [`complete`].
macro_rules! output {
    ($value:ty) => { impl Future<Output = Result<$value>> + Send };
}

/// The documentation of an example, which can use `config`, `connection` and `pool`.
macro_rules! example {
    (tokio: $(#[doc = $line:literal])* blocking: $($other:tt)*) => {
        concat!(
            " ```no_run\n",
            " # use std::time::Duration;\n",
            " # use dqlite_client::{Batch, Config, Connection, LocalCopies, Pool, Result};\n",
            " # async fn f(config: &Config, connection: &mut Connection, pool: &Pool)\n",
            " # -> Result<()> {\n",
            $($line, "\n",)*
            " # Ok(()) }\n",
            " ```",
        )
    };
}

pub(crate) use {calls, example, output};
