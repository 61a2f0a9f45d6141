//! What only scripts for earlier versions need. The help does not list it.

mod engine;

use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Deprecated: libdqlite and SQLite are part of this executable.
    #[command(subcommand, hide = true)]
    Engine(engine::Engine),
}

impl Command {
    pub(crate) fn run(&self) -> ExitCode {
        let Self::Engine(command) = self;
        engine::run(command)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct ObsoleteFlags {
    /// Has no effect.
    #[arg(long, value_name = "PATH", hide = true)]
    engine: Option<PathBuf>,
}
