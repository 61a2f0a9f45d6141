//! Recognizes the thread that runs signal handlers and `atexit` functions. Linux knows it.

use pyo3::prelude::*;

#[expect(clippy::unnecessary_wraps, reason = "it can fail on other systems")]
pub(crate) const fn prepare(_: Python<'_>) -> PyResult<()> {
    Ok(())
}

pub(crate) const fn identify(_: Python<'_>) {}

/// Returns true in the main thread. It needs no GIL.
pub(crate) fn is_current() -> bool {
    nix::unistd::gettid() == nix::unistd::getpid()
}
