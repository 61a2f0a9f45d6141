//! Threads, signals and futures of the Python interpreter.
//!
//! | module | holds |
//! |---|---|
//! | `affinity` | the process and thread that may use an object |
//! | `future` | the awaitable of a statement |
//! | `gevent` | waits that let other greenlets run |
//! | `interrupt` | interrupts from other threads |
//! | `wait` | timeouts and signals |

pub(crate) mod affinity;
pub(crate) mod future;
pub(crate) mod gevent;
pub(crate) mod interrupt;
pub(crate) mod wait;
