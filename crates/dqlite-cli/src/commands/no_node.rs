//! Takes the place of `node` on systems that run no nodes.

use std::ffi::OsString;
use std::process::ExitCode;

use dqlite_control::NODES_NEED_LINUX;

use crate::cli::failure::{Failure, finish};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NodeCommand {
    #[command(hide = true, disable_help_flag = true)]
    #[command(aliases = ["convert", "doctor", "engine", "node", "play", "recover"])]
    Serve {
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

impl NodeCommand {
    /// Says what to use instead.
    pub(crate) fn run(&self) -> ExitCode {
        let Self::Serve { .. } = self;
        finish(Err(Failure::usage(NODES_NEED_LINUX)))
    }
}
