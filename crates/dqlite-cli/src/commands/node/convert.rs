//! `dqlite convert`: prepares a data directory for upstream.

use std::io::Write as _;
use std::path::PathBuf;

use dqlite_node::HostError;
use dqlite_node::storage::convert::to_format_1;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};

/// Convert the data directory of a stopped node to format 1, which upstream opens. Upstream needs
/// memory for all its data.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit status: 0 done, 1 failed, 2 corrupt, 5 in use by a node.")]
pub(crate) struct Convert {
    /// The data directory.
    directory: PathBuf,
}

/// Runs the command.
pub(crate) fn run(options: &Convert) -> Result<ExitStatus> {
    let converted = to_format_1(&options.directory).map_err(|error| match error {
        HostError::Locked { .. } => Failure::unsafe_without_force(error),
        HostError::Damaged { .. } => Failure::damaged(error),
        _ => error.into(),
    })?;
    let text = match converted {
        Some(bytes) => format!("converted {} MiB to format 1", bytes.div_ceil(1 << 20)),
        None => "the directory has format 1".to_owned(),
    };
    writeln!(std::io::stdout(), "{text}")?;
    Ok(ExitStatus::Success)
}
