//! Moves the bytes of a session, in the calling thread or in an event loop.
//!
//! | module | holds |
//! |---|---|
//! | `connection_class` | the Python methods of a connection |
//! | `blocking` | synchronous calls, which poll with the GIL released |
//! | `event_loop` | callbacks of the event loop, cancellation, backpressure |
//! | `statement_lock` | the lock that tasks take to use a connection |

mod blocking;
mod connection_class;
mod event_loop;
pub(crate) mod statement_lock;
