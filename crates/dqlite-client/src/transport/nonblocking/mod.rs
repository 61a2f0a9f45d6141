//! Non-blocking connections: a descriptor and a protocol session.
//!
//! A blocking caller waits with [`wait`](wait()), which uses poll(2). A caller with its own event
//! loop registers the descriptor of [`Link`] there:
//!
//! ```text
//! link.session_mut().queue(&request)?      queue a request
//! link.flush()?                            false: call again when the descriptor is writable
//! on readable:
//!     link.fill()?                         WouldBlock: done for now; Eof: the session is lost
//!     while let Some(event) = link.event()? { .. }
//! ```

mod busy_poll;
mod link;
pub(crate) mod poll;

pub use link::{Closer, Filled, Link};
pub(crate) use link::{abandon, is_idle, more, ready, run};
pub use poll::{Interrupt, Ready, never, wait, wait_or, wait_with};
