//! Waits for a change of the shared state, either blocking or as an asynchronous task.
//!
//! The methods of `Node` that wait are written once, as `async` functions with a [`Waiter`]. With a
//! [`BlockingWaiter`] they never suspend, so [`block_on`] runs them without a runtime.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use dqlite_client::{Address, Config, blocking};

use crate::node_state::{NodeSnapshot, SharedState, WaitResult};

/// A way to wait.
pub(crate) trait Waiter {
    /// Waits until `found` returns a value or the deadline passes. The deadline may change with the
    /// state.
    async fn wait<T>(
        &mut self,
        shared: &SharedState,
        deadline: impl Fn(&NodeSnapshot) -> Instant,
        found: impl FnMut(&mut NodeSnapshot) -> Option<T>,
    ) -> WaitResult<T>;

    /// Checks that a node responds to clients.
    async fn probe(
        &mut self,
        config: &Config,
        address: &Address,
        deadline: Instant,
    ) -> dqlite_client::Result<()>;

    /// Ignores interrupts of the caller from now on.
    fn ignore_interrupts(&mut self);
}

/// Blocks the calling thread. The caller interrupts a wait by returning true.
pub(crate) struct BlockingWaiter<'a>(pub(crate) Option<&'a mut dyn FnMut() -> bool>);

impl Waiter for BlockingWaiter<'_> {
    async fn wait<T>(
        &mut self,
        shared: &SharedState,
        deadline: impl Fn(&NodeSnapshot) -> Instant,
        found: impl FnMut(&mut NodeSnapshot) -> Option<T>,
    ) -> WaitResult<T> {
        let mut is_interrupted = || self.0.as_mut().is_some_and(|interrupt| interrupt());
        shared.wait_blocking(deadline, &mut is_interrupted, found)
    }

    async fn probe(
        &mut self,
        config: &Config,
        address: &Address,
        deadline: Instant,
    ) -> dqlite_client::Result<()> {
        blocking::probe(config, address, deadline).map(drop)
    }

    fn ignore_interrupts(&mut self) {
        self.0 = None;
    }
}

/// Suspends the calling task. Dropping the future interrupts the wait.
#[cfg(feature = "tokio")]
pub(crate) struct AsyncWaiter;

#[cfg(feature = "tokio")]
impl Waiter for AsyncWaiter {
    async fn wait<T>(
        &mut self,
        shared: &SharedState,
        deadline: impl Fn(&NodeSnapshot) -> Instant,
        found: impl FnMut(&mut NodeSnapshot) -> Option<T>,
    ) -> WaitResult<T> {
        shared.wait_async(deadline, found).await
    }

    async fn probe(
        &mut self,
        config: &Config,
        address: &Address,
        deadline: Instant,
    ) -> dqlite_client::Result<()> {
        let probed = dqlite_client::admin::tokio::probe(config, address, deadline).await;
        probed.map(drop)
    }

    fn ignore_interrupts(&mut self) {}
}

/// Runs a future that waits with a [`BlockingWaiter`].
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
            return result;
        }
    }
}
