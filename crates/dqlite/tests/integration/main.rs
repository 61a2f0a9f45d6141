//! Tests of the public crate and its supervisor.

mod options;
mod supervisor;
