//! Texts that the client and `dqlite-tls` share. They can change in any version.

pub mod io_error;
pub mod name_patterns;
