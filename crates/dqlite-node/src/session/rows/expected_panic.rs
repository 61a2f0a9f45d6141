//! Catches a panic with which a library reports bad input. Such a panic is no fault, and is not
//! logged.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Installs the panic hook. It also hides each panic of a statement that has exceeded a limit,
/// because rusqlite panics after a refused allocation.
pub(crate) fn hide() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_EXPECTED.get() && !dqlite_store::has_violation() {
                report(panic);
            }
        }));
    });
}

/// Returns `None` if the call panics.
pub(crate) fn catch<T>(call: impl FnOnce() -> T) -> Option<T> {
    let before = IS_EXPECTED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_EXPECTED.set(before);
    result.ok()
}
