//! The one function of libdqlite that the linker replaces (`--wrap`). No table reaches it.

use std::ffi::c_void;

/// The original records each step of raft, with 30 system calls for each entry, and prints the last
/// steps if an assertion fails. The assertion itself is still printed, with its file and line.
#[unsafe(no_mangle)]
const extern "C" fn __wrap_dqlite_crash_trace(_: *const c_void, _: usize, _: *const c_void) {}
