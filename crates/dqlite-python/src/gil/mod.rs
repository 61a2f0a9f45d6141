//! Releasing and taking the GIL, safe at the exit of the interpreter.
//!
//! When the interpreter exits, Python before 3.14 ends each other thread that asks for the GIL. It
//! unwinds the thread's stack, which crashes in compiled code that is not Python's. Later, Python
//! itself crashes on such a request. So no other thread may ask while our frames are on its stack.
//!
//! A thread asks at the end of [`detach`], in [`attach`], and at any time in Python code that we
//! have called. It holds a [`Permit`] for each of these. After the `atexit` functions, the exit
//! gives out no more permits, and waits for those that are held. A thread without one sleeps.
//!
//! So a method begins with [`enter`] if it can run Python code, also through a parameter's methods
//! or a finalizer. A field that can own objects of the program is [`Guarded`]. Clippy refuses the
//! unguarded `attach` and `detach` of PyO3.

#![expect(clippy::disallowed_methods, reason = "this module guards those calls")]

#[cfg_attr(target_os = "linux", path = "main_thread/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "main_thread/portable.rs")]
pub(crate) mod main_thread;
pub(crate) mod once;

use std::cell::Cell;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::time::{Duration, Instant};
use std::{mem, thread};

use pyo3::prelude::*;
use pyo3::types::IntoPyDict as _;

/// How long other threads may keep their permits before the exit stops them.
const STOP_DELAY: Duration = Duration::from_millis(100);
/// Longest wait for these threads. They stop only when they wake, and a generator may wait for its
/// next row forever.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

static EXITING: AtomicBool = AtomicBool::new(false);
/// The sum of `OWN_PERMITS` over all threads.
static PERMITS: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// The permits of this thread, without the suspended ones. Greenlets return theirs in any
    /// order, so the number has a sign.
    static OWN_PERMITS: Cell<isize> = const { Cell::new(0) };
    static RUNS_THE_EXIT: Cell<bool> = const { Cell::new(false) };
}

/// Lets its thread ask for the GIL. The exit of the interpreter waits until it is dropped.
#[must_use = "the permit ends when it is dropped"]
pub(crate) struct Permit(());

impl Permit {
    /// Returns `None` if another thread has begun the exit.
    fn try_take() -> Option<Self> {
        // The count comes first. Otherwise `exit` could run between the check and the count.
        count(1);
        let permit = Self(());
        let is_refused = EXITING.load(Ordering::SeqCst) && !RUNS_THE_EXIT.get();
        (!is_refused).then_some(permit)
    }

    /// For the work of [`detach`]. A thread that gets no permit sleeps until the process ends.
    pub(crate) fn take_detached() -> Self {
        Self::try_take().unwrap_or_else(|| sleep_forever())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        count(-1);
    }
}

/// Call this before Python code may run, and without a lock. A thread that gets no permit releases
/// the GIL, and sleeps until the process ends.
pub(crate) fn enter(py: Python<'_>) -> Permit {
    Permit::try_take().unwrap_or_else(|| detach(py, Permit::take_detached))
}

/// Runs `work` with the GIL released. A thread that may not take the GIL again sleeps until the
/// process ends.
pub(crate) fn detach<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    main_thread::identify(py);
    let (result, _permit) = py.detach(|| {
        // The exit need not wait for a thread that waits for a node.
        let _suspended = SuspendedPermits::begin();
        let result = work();
        (result, Permit::take_detached())
    });
    result
}

/// Runs `work` with the GIL. Returns `None` if this thread may not take the GIL any more.
pub(crate) fn attach<T>(work: impl FnOnce(Python<'_>) -> T) -> Option<T> {
    let _permit = Permit::try_take()?;
    Python::try_attach(work)
}

/// A value that can run finalizers of Python when it is dropped. Without a permit it is leaked.
pub(crate) struct Guarded<T>(Option<T>);

impl<T> Guarded<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T> Deref for Guarded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the value")
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        release(self.0.take());
    }
}

/// Drops a value as [`Guarded`] does.
pub(crate) fn release<T>(value: T) {
    match Permit::try_take() {
        Some(_permit) => drop(value),
        None => mem::forget(value),
    }
}

/// The permits of this thread do not count while this exists.
struct SuspendedPermits(isize);

impl SuspendedPermits {
    fn begin() -> Self {
        let held = OWN_PERMITS.get();
        count(-held);
        Self(held)
    }
}

impl Drop for SuspendedPermits {
    fn drop(&mut self) {
        count(self.0);
    }
}

fn count(change: isize) {
    OWN_PERMITS.set(OWN_PERMITS.get() + change);
    PERMITS.fetch_add(change, Ordering::SeqCst);
}

fn sleep_forever() -> ! {
    loop {
        thread::park();
    }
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
    module.add_function(wrap_pyfunction!(sleep_if_exiting, module)?)?;
    let atexit = py.import("atexit")?;
    atexit.call_method1("register", (AfterAtexit { was_called: false },))?;
    // Windows has no fork.
    if let Some(at_fork) = py.import("os")?.getattr_opt("register_at_fork")? {
        let callbacks = [("after_in_child", wrap_pyfunction!(reset, module)?)].into_py_dict(py)?;
        at_fork.call((), Some(&callbacks))?;
    }
    once::prepare(py)?;
    main_thread::prepare(py)
}

/// Refuses permits to all other threads, and waits for those that they hold.
fn exit(py: Python<'_>) {
    RUNS_THE_EXIT.set(true);
    EXITING.store(true, Ordering::SeqCst);
    if wait_for_permits(py, STOP_DELAY) {
        return;
    }

    // A generator that polls a queue never returns. It gives its permit back when it is stopped.
    let module = py.import("dqlite._core.daemon_threads");
    if let Err(error) = module.and_then(|it| it.call_method0("stop_all")) {
        error.write_unraisable(py, None);
    }
    wait_for_permits(py, EXIT_TIMEOUT);
}

/// Returns true if the other threads have no more permits.
fn wait_for_permits(py: Python<'_>, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    py.detach(|| {
        while PERMITS.load(Ordering::SeqCst) > OWN_PERMITS.get() {
            if Instant::now() >= deadline {
                return false;
            }
            thread::sleep(Duration::from_millis(1));
        }
        true
    })
}

/// Never returns if another thread has begun the exit.
#[pyfunction]
fn sleep_if_exiting(py: Python<'_>) {
    let _permit = enter(py);
}

/// A forked process has none of the other threads.
#[pyfunction]
fn reset() {
    PERMITS.store(OWN_PERMITS.get(), Ordering::SeqCst);
}
