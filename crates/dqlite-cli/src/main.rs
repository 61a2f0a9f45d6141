//! The `dqlite` executable.

mod backup;
mod certificates;
mod cli;
mod cluster;
mod column;
mod commands;
mod coordination;
mod export;
mod file;
mod format;
mod import;
mod restore;
mod shell;
mod system;

// The parts of `commands::node`.
#[cfg(target_os = "linux")]
mod node_process;
#[cfg(target_os = "linux")]
mod recovery;
#[cfg(target_os = "linux")]
mod service;

use std::env;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::cli::exit_status::ExitStatus;
use crate::commands::Args;
use crate::commands::command_line;

/// These commands end with status 2 if their command line is wrong. Scripts may rely on it.
const COMMANDS_WITH_USAGE_STATUS_2: [&str; 4] = ["node", "engine", "tls", "wire"];

fn main() -> ExitCode {
    let mut command = Args::command();
    command.build();
    let line = command_line::complete(env::args_os().collect(), &command);
    if command_line::is_for_go_dqlite(&line) {
        command = command_line::with_bare_timeout(Args::command());
    }
    let usage_status = usage_status(line.get(1));
    let parsed = command.try_get_matches_from(line).and_then(|matches| {
        let args = Args::from_arg_matches(&matches)?;
        Ok((args, matches))
    });
    match parsed {
        Ok((args, matches)) => commands::run(&args.command, &matches),
        Err(error) => {
            // Nothing can be done if the terminal is gone.
            let _ = error.print();
            if error.use_stderr() {
                usage_status
            } else {
                ExitCode::SUCCESS
            }
        }
    }
}

/// Returns the exit code for a wrong command line that begins with this word.
fn usage_status(first_word: Option<&OsString>) -> ExitCode {
    let is_known = |word: &OsString| COMMANDS_WITH_USAGE_STATUS_2.iter().any(|name| word == name);
    if first_word.is_some_and(is_known) {
        return ExitCode::from(2);
    }
    ExitStatus::Usage.into()
}
