//! Tests of the parts of a node that need no process.

mod bootstrap;
mod data_dir;
mod engine_lifecycle;
mod engine_options;
mod integrity;
mod membership;
mod roles;
