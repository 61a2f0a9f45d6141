//! Takes the place of `new_node` on systems that run no nodes.

use std::path::Path;

use dqlite_control::NODES_NEED_LINUX;

use super::all::Outcome;
use super::collection::Collection;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;

/// The node that would have the data.
pub(crate) struct NewNode<'a> {
    path: &'a Path,
}

impl<'a> NewNode<'a> {
    pub(crate) fn open(path: &'a Path, _: &str) -> Result<Self> {
        Err(Self { path }.refusal())
    }

    pub(crate) fn place(&self) -> impl Fn(u64) -> Result<PartialDirectory> {
        |_| Err(self.refusal())
    }

    pub(crate) fn restore(
        self,
        _: &str,
        _: &Input,
        _: &[String],
        _: &mut Progress,
    ) -> Result<Report> {
        Err(self.refusal())
    }

    pub(crate) fn restore_all(
        self,
        _: &Collection,
        _: &[String],
        _: &mut Progress,
    ) -> Result<Outcome> {
        Err(self.refusal())
    }

    /// Says what to use instead.
    fn refusal(&self) -> Failure {
        let directory = self.path.display();
        Failure::usage(format!("--into {directory}: {NODES_NEED_LINUX}"))
    }
}
