//! Takes the place of `new_node` on systems that run no nodes.

use std::path::Path;

use dqlite_control::NODES_NEED_LINUX;

use super::all::Outcome;
use super::collection::Collection;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::cli::report::Report;
use crate::file::input::Input;

/// The node that would have the data.
#[expect(dead_code, reason = "only Linux creates the node")]
pub(crate) struct NewNode<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) address: &'a str,
    /// The names of the credentials that the node refuses.
    pub(crate) revoked: &'a [String],
}

impl NewNode<'_> {
    pub(crate) fn restore(&self, _: &str, _: &Input, _: &mut Progress) -> Result<Report> {
        Err(self.refusal())
    }

    pub(crate) fn restore_all(&self, _: &Collection, _: &mut Progress) -> Result<Outcome> {
        Err(self.refusal())
    }

    /// Says what to use instead.
    fn refusal(&self) -> Failure {
        let directory = self.directory.display();
        Failure::usage(format!("--into {directory}: {NODES_NEED_LINUX}"))
    }
}
