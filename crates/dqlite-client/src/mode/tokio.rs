//! The asynchronous mode.

use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::SemaphorePermit;
use tokio::task::JoinHandle;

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

/// A task that works for a value. Dropping this ends it.
#[derive(Debug)]
pub(crate) struct Background(JoinHandle<()>);

impl Background {
    pub(crate) fn start(
        name: &str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self> {
        let runtime = Handle::try_current()
            .map_err(|error| Error::usage(format!("cannot start the task {name}: {error}")))?;
        Ok(Self(runtime.spawn(work)))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    pub(crate) async fn pause(time: Duration) {
        tokio::time::sleep(time).await;
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Lets a number of tasks go on at once.
#[derive(Debug)]
pub(crate) struct Semaphore(tokio::sync::Semaphore);

impl Semaphore {
    pub(crate) const fn new(permits: usize) -> Self {
        Self(tokio::sync::Semaphore::const_new(permits))
    }

    pub(crate) async fn acquire(&self, timeout: Duration) -> Option<SemaphorePermit<'_>> {
        tokio::time::timeout(timeout, self.0.acquire())
            .await
            .ok()?
            .ok()
    }
}

/// Runs `work` in a task. Without a runtime it is dropped.
pub(crate) fn clean_up(work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(work);
    }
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
