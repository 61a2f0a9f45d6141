//! Code that the client and other crates of this project share. It can change in any version.

pub mod bounded;
pub mod io_error;
pub mod name_index;
pub mod name_patterns;
