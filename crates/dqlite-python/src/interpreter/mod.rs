//! Threads, signals and futures of the Python interpreter.
//!
//! | module | holds |
//! |---|---|
//! | `affinity` | the process and thread that may use an object |
//! | `detach` | releasing and taking the GIL |
//! | `future` | the awaitable of a statement |
//! | `gevent` | waits that let other greenlets run |
//! | `interrupt` | interrupts from other threads |
//! | `main_thread` | finds the thread that handles signals |
//! | `wait` | timeouts and signals |

pub(crate) mod affinity;
pub(crate) mod detach;
pub(crate) mod future;
pub(crate) mod gevent;
pub(crate) mod interrupt;
#[cfg_attr(target_os = "linux", path = "main_thread/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "main_thread/portable.rs")]
mod main_thread;
pub(crate) mod wait;
