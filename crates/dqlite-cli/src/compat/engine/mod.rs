//! `dqlite engine`: the libraries that this executable links.

mod install;

use std::process::ExitCode;

use crate::commands::node::engine as info;

/// Commands for the engine.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Engine {
    /// Show the versions of libdqlite and SQLite in this executable.
    Info(info::Info),
    /// Does nothing, because raft and SQLite are part of this executable.
    Install(install::Install),
}

/// Runs the command.
pub(crate) fn run(command: &Engine) -> ExitCode {
    let done = match command {
        Engine::Info(options) => info::run(options),
        Engine::Install(options) => install::run(options),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("dqlite: {reason}");
            ExitCode::FAILURE
        }
    }
}
