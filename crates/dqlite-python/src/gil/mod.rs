//! Releasing and taking the GIL, safe at the exit of the interpreter.
//!
//! When the interpreter exits, Python before 3.14 ends each other thread that asks for the GIL. It
//! unwinds the thread's stack, which crashes in compiled code that is not Python's. Later, Python
//! itself crashes on such a request. So [`detach`] and [`attach`] give the GIL only to the main
//! thread once the `atexit` functions have run. Clippy refuses the unguarded calls of PyO3.

#![expect(clippy::disallowed_methods, reason = "this module guards those calls")]

#[cfg_attr(target_os = "linux", path = "main_thread/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "main_thread/portable.rs")]
pub(crate) mod main_thread;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::IntoPyDict as _;

/// Longest wait for threads that have already asked for the GIL.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

static EXITING: AtomicBool = AtomicBool::new(false);
/// Number of threads that are about to take the GIL again, or that are inside [`attach`].
static RETURNING: AtomicUsize = AtomicUsize::new(0);

/// Runs `work` with the GIL released. A thread that may not take the GIL again sleeps until the
/// process ends.
pub(crate) fn detach<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    main_thread::identify(py);
    let result = py.detach(|| {
        let result = work();
        if !begin_return() {
            loop {
                thread::park();
            }
        }
        result
    });
    end_return();
    result
}

/// Runs `work` with the GIL. Returns `None` if this thread may not take the GIL any more.
pub(crate) fn attach<T>(work: impl FnOnce(Python<'_>) -> T) -> Option<T> {
    // The main thread runs the exit, so it needs no count. It may also fork in a signal handler.
    if main_thread::is_current() {
        return Python::try_attach(work);
    }

    if !begin_return() {
        return None;
    }
    // The thread counts until `work` ends, because Python code releases the GIL now and then.
    let result = Python::try_attach(work);
    end_return();
    result
}

/// Returns true if this thread may take the GIL. [`exit`] then waits for [`end_return`].
fn begin_return() -> bool {
    // The count comes first. Otherwise `exit` could run between the check and the count.
    RETURNING.fetch_add(1, Ordering::SeqCst);
    if EXITING.load(Ordering::SeqCst) && !main_thread::is_current() {
        end_return();
        return false;
    }
    true
}

fn end_return() {
    RETURNING.fetch_sub(1, Ordering::SeqCst);
}

/// Calls [`exit`] after all `atexit` functions.
///
/// A function of our own would run before those that were registered earlier. One of those may join
/// a thread that makes a last query, and would wait forever. Python releases the registered
/// functions after it has called all of them, so the destructor runs at the right time.
#[pyclass(module = "dqlite._native")]
struct AfterAtexit {
    /// `multiprocessing` releases the functions in a forked process that does not exit yet.
    was_called: bool,
}

#[pymethods]
impl AfterAtexit {
    const fn __call__(&mut self) {
        self.was_called = true;
    }
}

impl Drop for AfterAtexit {
    fn drop(&mut self) {
        if self.was_called {
            Python::try_attach(exit);
        }
    }
}

/// Tells Python to call [`exit`] at its exit, and [`reset`] in forked processes.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    let atexit = py.import("atexit")?;
    atexit.call_method1("register", (AfterAtexit { was_called: false },))?;
    // Windows has no fork.
    if let Some(at_fork) = py.import("os")?.getattr_opt("register_at_fork")? {
        let callbacks = [("after_in_child", wrap_pyfunction!(reset, module)?)].into_py_dict(py)?;
        at_fork.call((), Some(&callbacks))?;
    }
    main_thread::prepare(py)
}

/// Keeps all other threads from taking the GIL again, and lets those take it that already wait.
fn exit(py: Python<'_>) {
    EXITING.store(true, Ordering::SeqCst);
    let deadline = Instant::now() + EXIT_TIMEOUT;
    py.detach(|| {
        while RETURNING.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    });
}

/// A forked process has none of the other threads.
#[pyfunction]
fn reset() {
    RETURNING.store(0, Ordering::SeqCst);
}
