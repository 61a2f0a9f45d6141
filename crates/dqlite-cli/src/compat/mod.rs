//! What only scripts for earlier versions need.

pub(crate) mod engine;
