//! Everything that SQLite calls while it runs a statement.
//!
//! [`vfs`] is the C boundary, and the only place with `unsafe`. It passes each call on the main
//! file to the connection's [`view`], which gives SQLite's locks, reads and writes their meaning.
//! `journal` is the rollback journal, which refers to the pages of that view.
//! The [`authorizer`] decides which statements may be prepared, and [`uses`] records what they
//! touch. [`limits`] bound the stack, memory, temporary files and time of the running statement.
//! [`functions`] are the SQL functions that every connection has.

pub(crate) mod authorizer;
pub(crate) mod functions;
#[cfg(target_os = "linux")]
mod journal;
pub(crate) mod limits;
pub(crate) mod uses;
pub(crate) mod vfs;
pub(crate) mod view;
pub(crate) mod written_tables;
