//! The blocking mode. Its transport waits inside the first poll of a future, without a runtime.

use std::future::Ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

pub(crate) use crate::transport::nonblocking::Link;

/// The result of a function that the caller has passed.
pub(crate) type Callback<'t, T, E> = Ready<Result<T, E>>;

/// Polls a future of this mode once, which completes it.
pub(crate) fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the future of a blocking driver was pending"),
    }
}

/// Defines a blocking method for each asynchronous one.
macro_rules! calls {
    ($(
        $(#[$attribute:meta])*
        pub async fn $name:ident $(<$generic:ident>)? ($($parameters:tt)*) -> $output:ty
        $(where $bounded:ident: $bound:path,)?
        $body:block
    )*) => {$(
        $(#[$attribute])*
        pub fn $name $(<$generic>)? ($($parameters)*) -> $output $(where $bounded: $bound)? {
            $crate::mode::blocking::complete(async move $body)
        }
    )*};
}

/// The return type of a method that ends with [`complete`].
macro_rules! output {
    ($value:ty) => { Result<$value> };
}

/// The documentation of an example, which can use `config`, `connection` and `pool`.
macro_rules! example {
    (tokio: $(#[$other:meta])* blocking: $(#[doc = $line:literal])*) => {
        concat!(
            " ```no_run\n",
            " # use std::time::Duration;\n",
            " # use dqlite_client::blocking::{Connection, LocalCopies, Pool};\n",
            " # use dqlite_client::{Batch, Config, Result};\n",
            " # fn f(config: &Config, connection: &mut Connection, pool: &Pool) -> Result<()> {\n",
            $($line, "\n",)*
            " # Ok(()) }\n",
            " ```",
        )
    };
}

pub(crate) use {calls, example, output};
