//! The rules that need only the text of the sources.
//!
//! `make verify-sources` compiles this folder alone, in seconds. So it may use no other crate.

mod imports;
mod sources;
