//! Takes the place of `new_node` on systems that run no nodes.

use std::path::Path;

use dqlite_control::NODES_NEED_LINUX;

use super::Report;
use super::failure::{Failure, Result};
use super::progress::Progress;

/// The node that would have the data.
#[expect(dead_code, reason = "only Linux creates the node")]
pub(super) struct NewNode<'a> {
    pub(super) directory: &'a Path,
    pub(super) address: &'a str,
    pub(super) database: &'a str,
}

impl NewNode<'_> {
    /// Says what to use instead.
    pub(super) fn restore(&self, _: &Path, _: &mut Progress) -> Result<Report> {
        let text = format!("--into {}: {NODES_NEED_LINUX}", self.directory.display());
        Err(Failure::usage(text))
    }
}
