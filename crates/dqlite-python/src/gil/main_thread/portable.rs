//! Recognizes the thread that runs signal handlers and `atexit` functions, by asking Python.

use std::cell::OnceCell;

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// `threading.get_ident`, and its result in the main thread.
static IDENT: PyOnceLock<(Py<PyAny>, Py<PyAny>)> = PyOnceLock::new();

thread_local! {
    static IS_MAIN: OnceCell<bool> = const { OnceCell::new() };
}

/// Call it once, when the module is imported.
pub(crate) fn prepare(py: Python<'_>) -> PyResult<()> {
    let threading = py.import("threading")?;
    let main = threading.call_method0("main_thread")?.getattr("ident")?;
    let _ = IDENT.set(
        py,
        (threading.getattr("get_ident")?.unbind(), main.unbind()),
    );
    Ok(())
}

/// Call it before the GIL is released. It runs no Python code, in which a signal could raise.
pub(crate) fn identify(py: Python<'_>) {
    let ask = || {
        let (get_ident, main) = IDENT.get(py)?;
        get_ident.bind(py).call0().ok()?.eq(main).ok()
    };
    IS_MAIN.with(|is_main| *is_main.get_or_init(|| ask().unwrap_or(false)));
}

/// Returns true in the main thread. It needs no GIL.
pub(crate) fn is_current() -> bool {
    IS_MAIN.with(|is_main| is_main.get() == Some(&true))
}
