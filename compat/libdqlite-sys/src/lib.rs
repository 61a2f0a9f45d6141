//! The C interface of libdqlite, found and filled in at run time.
//!
//! The other crates of dqlite do not use this one: a node links `dqlite-raft-sys`.
//!
//! Nothing is linked: [`Library::open`] loads `libdqlite.so.0`, looks up the functions of
//! [`Symbols`], and refuses engines that a node must not run on. A function that only newer engines
//! have is an `Option`, so callers test for the function and not for a version.
//!
//! ```no_run
//! let library = libdqlite_sys::Library::open("libdqlite.so.0".as_ref())?;
//! println!("engine {}", library.version());
//! # Ok::<(), libdqlite_sys::LoadError>(())
//! ```
//!
//! [`database`] opens database files of this machine, without an engine.
//!
//! # Safety contracts
//!
//! All functions are the C functions without any checks. Callers must follow these rules:
//!
//! * A [`Node`] goes through create, set-up, bind, start, stop, destroy: each at most once, in this
//!   order, from one thread at a time. Starting before binding, destroying a running node and
//!   stopping from two threads abort or hang the process.
//! * Setters come before start; some of them do not check it and race with the engine's thread.
//! * SIGPIPE is ignored in the process (Rust's runtime does so): the engine writes to sockets
//!   whose peer may be gone.
//! * Before a node is created the process has installed its stand-ins for
//!   `sqlite3_column_decltype` and the allocation family, or accepts that results can kill it.

#![cfg_attr(
    not(test),
    deprecated(note = "nodes link libdqlite; start one with `dqlite::Node`")
)]

pub mod database;
mod elf;
pub mod file_system;
mod library;
pub mod sqlite;
mod symbols;
mod version;

pub use elf::is_of_this_program;
pub use library::{ALLOW_OLD_ENGINE, LOST_BEFORE_FLOOR, Library, LoadError};
pub use sqlite::{Sqlite, Stmt};
pub use symbols::{
    ConnectFn, Entry, MemberInfo, Node, NodeId, SNAPSHOT_TRAILING_DYNAMIC, Symbols, TABLE,
};
pub use version::Version;
