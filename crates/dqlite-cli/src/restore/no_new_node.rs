//! Takes the place of `new_node` on systems that run no nodes.

use std::path::Path;

use dqlite_control::NODES_NEED_LINUX;

use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::cli::report::Report;
use crate::file::input::Input;

/// The node that would have the data.
#[expect(dead_code, reason = "only Linux creates the node")]
pub(crate) struct NewNode<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) address: &'a str,
    pub(crate) database: &'a str,
}

impl NewNode<'_> {
    /// Says what to use instead.
    pub(crate) fn restore(&self, _: &Input, _: &mut Progress) -> Result<Report> {
        let text = format!("--into {}: {NODES_NEED_LINUX}", self.directory.display());
        Err(Failure::usage(text))
    }
}
