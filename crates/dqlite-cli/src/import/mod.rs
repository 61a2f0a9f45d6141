//! Copies a file into a cluster.

mod batch;
mod compare;
pub(crate) mod copy;
pub(crate) mod pages;
pub(crate) mod text;
