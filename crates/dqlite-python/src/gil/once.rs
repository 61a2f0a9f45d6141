//! Values that are made at their first use, also if another thread forks meanwhile.
//!
//! PyO3 releases the GIL while it holds the lock of such a value. Another thread can then fork, and
//! the child waits for that lock forever. Here the lock is held only together with the GIL.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyString;

/// Makes PyO3's own values for the names of types. It needs them whenever a conversion fails.
pub(super) fn prepare(py: Python<'_>) -> PyResult<()> {
    let class = py.get_type::<PyString>();
    class.name()?;
    class.qualname()?;
    class.module()?;
    class.fully_qualified_name()?;
    Ok(())
}

/// Returns the value of `cell`. Several threads may call `make`, and the first result is kept.
pub(crate) fn get_or_make<'a, T, E>(
    py: Python<'_>,
    cell: &'a PyOnceLock<T>,
    make: impl FnOnce() -> Result<T, E>,
) -> Result<&'a T, E> {
    if let Some(value) = cell.get(py) {
        return Ok(value);
    }

    let _second = cell.set(py, make()?);
    Ok(cell.get(py).expect("a thread has set the value"))
}

/// Returns `text` as an interned string, which `cell` keeps.
pub(crate) fn interned<'a, 'py>(
    py: Python<'py>,
    cell: &'a PyOnceLock<Py<PyString>>,
    text: &str,
) -> &'a Bound<'py, PyString> {
    let make = || Ok::<_, std::convert::Infallible>(PyString::intern(py, text).unbind());
    let Ok(string) = get_or_make(py, cell, make);
    string.bind(py)
}

/// Returns a Python string that is made only once for each place in the code.
macro_rules! intern {
    ($py:expr, $text:literal) => {{
        static CELL: pyo3::sync::PyOnceLock<pyo3::Py<pyo3::types::PyString>> =
            pyo3::sync::PyOnceLock::new();
        $crate::gil::once::interned($py, &CELL, $text)
    }};
}
pub(crate) use intern;
