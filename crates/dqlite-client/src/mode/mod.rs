//! The two modes of the public API: blocking, and asynchronous with tokio.
//!
//! The logic of the client is generic over its transport. The public types are not, so that users
//! see plain signatures. Therefore `connection`, `pool`, `admin` and `local_copy` each have three
//! modules:
//!
//! | module | contains |
//! |---|---|
//! | `api` | the public types and their methods, written once as asynchronous code |
//! | `blocking`, `tokio` | what differs; each compiles `api` as its own child |
//!
//! `api` takes these items from its parent, which imports one of the modules here as `mode`:
//!
//! | item | tokio | blocking |
//! |---|---|---|
//! | `Link` | the transport | the transport |
//! | `calls!(pub async fn ..)` | leaves the methods as they are | removes `async` |
//! | `output!(T)` | `impl Future<Output = Result<T>> + Send` | `Result<T>` |
//! | `complete(future)` | returns the future | returns its result |
//! | `Background`, `clean_up` | run work in a task | run it in a thread, or at once |
//! | `example!` | the first example | the second example |
//!
//! Public methods do not call each other, because only one mode could await the result. They call
//! private `async` methods.

pub(crate) mod blocking;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
