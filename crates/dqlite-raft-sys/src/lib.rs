//! Links the raft of Canonical's libdqlite, and declares its interface.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! `dqlite-raft` proves the declarations against the library each time that it starts.

#![expect(unsafe_code, non_camel_case_types, reason = "declarations of C")]

mod libc_shims;
mod libdqlite;

pub use self::libdqlite::*;

/// The version of libdqlite that is linked.
pub const VERSION: &str = env!("DQLITE_LIBDQLITE_VERSION");

/// Names the linked and the pinned version of libdqlite. It is empty for the pinned package.
pub const UNPINNED_LIBDQLITE: &str = env!("DQLITE_UNPINNED_DQLITE");
