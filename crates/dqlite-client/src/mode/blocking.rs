//! The blocking mode. Its transport waits inside the first poll of a future, without a runtime.

use std::future::Ready;
use std::pin::pin;
use std::sync::{Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle, park_timeout};
use std::time::Duration;

use crate::error::{Error, Result};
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

/// A thread that works for a value. Dropping this wakes it, so that it can end with that value.
#[derive(Debug)]
pub(crate) struct Background(JoinHandle<()>);

impl Background {
    pub(crate) fn start(
        name: &str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self> {
        let thread = thread::Builder::new().name(name.to_owned());
        let spawned = thread.spawn(move || complete(work)).map(Self);
        spawned.map_err(|error| Error::usage(format!("cannot start the thread {name}: {error}")))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    #[expect(clippy::unused_async, reason = "the `api` modules await it")]
    pub(crate) async fn pause(time: Duration) {
        park_timeout(time);
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.thread().unpark();
    }
}

/// Lets a number of threads go on at once.
#[derive(Debug)]
pub(crate) struct Semaphore(Mutex<usize>, Condvar);

pub(crate) struct Permit<'s>(&'s Semaphore);

impl Semaphore {
    pub(crate) const fn new(permits: usize) -> Self {
        Self(Mutex::new(permits), Condvar::new())
    }

    #[expect(clippy::unused_async, reason = "the `api` modules await it")]
    pub(crate) async fn acquire(&self, timeout: Duration) -> Option<Permit<'_>> {
        let free = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.1.wait_timeout_while(free, timeout, |free| *free == 0);
        let (mut free, _) = waited.unwrap_or_else(PoisonError::into_inner);
        *free = free.checked_sub(1)?;
        Some(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.0.0.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.0.1.notify_one();
    }
}

/// Runs `work` in this thread.
pub(crate) fn clean_up(work: impl Future<Output = ()>) {
    complete(work);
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
