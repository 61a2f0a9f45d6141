//! Tests of the parts of a node that need no process.

mod bootstrap;
mod data_dir;
mod membership;
mod roles;
