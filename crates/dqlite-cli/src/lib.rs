//! This crate is the executable `dqlite`. Programs use the crate `dqlite` instead.
//!
//! The library is empty. It lets the Python module's feature `beside-executable` name this crate as
//! a dependency, so that both builds share their compiled crates.
