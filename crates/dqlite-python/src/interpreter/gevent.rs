//! Waits that let the other greenlets of gevent run.
//!
//! A switch to another greenlet moves this one's stack away. So two rules hold for each caller. It
//! holds no lock during the wait, and no other thread borrows from its stack. It also stays
//! attached to the interpreter: pyo3 counts attachments for each thread, and all greenlets share
//! that count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use dqlite_client::internal::platform::{AsFd as _, AsRawFd as _, RawFd, Wakeup};
use pyo3::prelude::*;

use crate::errors;
use crate::gil::once::intern;

/// The time between two calls of `check` in [`run_in_thread`].
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

/// Returns the last result of [`detect`]. It is cheap enough for each statement.
pub(crate) fn is_active() -> bool {
    IS_ACTIVE.load(Ordering::Relaxed)
}

/// Returns true if gevent has turned threads into greenlets. It may do so after our import.
///
/// Without that part of its patch, all greenlets have the same locks and thread-local connections,
/// and so must not take turns within a call.
pub(crate) fn detect(py: Python<'_>) -> PyResult<bool> {
    if !is_active() {
        let modules = py
            .import(intern!(py, "sys"))?
            .getattr(intern!(py, "modules"))?;
        let monkey = modules.call_method1(intern!(py, "get"), ("gevent.monkey",))?;
        if let Some(is_patched) = monkey.getattr_opt("is_module_patched")?
            && is_patched.call1(("threading",))?.is_truthy()?
        {
            IS_ACTIVE.store(true, Ordering::Relaxed);
        }
    }
    Ok(is_active())
}

/// Waits until a descriptor is ready, or until the time. Returns the readable and writable ones.
pub(crate) fn wait(
    py: Python<'_>,
    readers: &[RawFd],
    writers: &[RawFd],
    until: Instant,
) -> PyResult<(Vec<RawFd>, Vec<RawFd>)> {
    let seconds = until
        .saturating_duration_since(Instant::now())
        .as_secs_f64();
    let module = py.import(intern!(py, "dqlite._blocking.gevent_wait"))?;
    module
        .call_method1(intern!(py, "wait"), (readers, writers, seconds))?
        .extract()
}

/// Runs blocking work in a thread without Python. An error of `check`, or an exception for this
/// greenlet, ends the wait. The caller must then end the work.
pub(crate) fn run_in_thread<T: Send + 'static>(
    py: Python<'_>,
    work: impl FnOnce() -> T + Send + 'static,
    mut check: impl FnMut() -> PyResult<()>,
) -> PyResult<T> {
    let (sender, receiver) = sync_channel(1);
    // Sending the result fails if the wait has ended.
    let ended = Wakeup::after("dqlite-gevent", move || drop(sender.send(work())))?;

    let readers = [ended.as_fd().as_raw_fd()];
    while wait(py, &readers, &[], Instant::now() + CHECK_INTERVAL)?
        .0
        .is_empty()
    {
        check()?;
    }

    let result = receiver.try_recv();
    result.map_err(|_| errors::interface(py, "the call ended without an answer"))
}

/// Tells the work of [`run_in_thread`] that its caller no longer waits, when it is dropped.
#[derive(Default)]
pub(crate) struct Waiting(Arc<AtomicBool>);

impl Waiting {
    /// Returns a function that is true once this value was dropped.
    pub(crate) fn given_up(&self) -> impl FnMut() -> bool + Send + 'static {
        let flag = Arc::clone(&self.0);
        move || flag.load(Ordering::Acquire)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}
