//! The `dqlite` executable.

mod args;
mod changes;
mod cli;
mod cluster;
mod databases;
mod decode_capture;
mod format;
mod healthcheck;
#[cfg_attr(not(target_os = "linux"), path = "no_node_commands.rs")]
mod node_commands;
mod secret;
mod shell;
mod system;
mod tls;
mod transfer;

// The parts of `node_commands`.
#[cfg(target_os = "linux")]
mod doctor;
#[cfg(target_os = "linux")]
mod engine;
#[cfg(target_os = "linux")]
mod log;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod parent_watch;
#[cfg(target_os = "linux")]
mod play;
#[cfg(target_os = "linux")]
mod recover;
#[cfg(target_os = "linux")]
mod serve;

use std::env;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};

use crate::args::{Args, Command};
use crate::cli::command_line;
use crate::cli::exit_status::ExitStatus;

/// These commands end with status 2 if their command line is wrong. Scripts may rely on it.
const COMMANDS_WITH_USAGE_STATUS_2: [&str; 4] = ["node", "engine", "tls", "wire"];

fn main() -> ExitCode {
    let mut command = Args::command();
    command.build();
    let line = command_line::complete(env::args_os().collect(), &command);
    let usage_status = usage_status(line.get(1));
    let parsed = command.try_get_matches_from(line).and_then(|matches| {
        let args = Args::from_arg_matches(&matches)?;
        Ok((args, matches))
    });
    match parsed {
        Ok((args, matches)) => run(&args.command, &matches),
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

fn run(command: &Command, matches: &ArgMatches) -> ExitCode {
    let own = matches.subcommand().map_or(matches, |(_, own)| own);
    let result = match command {
        Command::Node(command) => return command.run(),
        Command::Tls(tls) => return tls::run(tls),
        Command::Wire(wire) => decode_capture::run(wire).map(|()| ExitStatus::Success),
        Command::Secret(secret) => secret::run(secret),
        Command::Shell(args) => shell::run(args, own),
        Command::Cluster(command) => cluster::run(command),
        Command::Healthcheck(healthcheck) => healthcheck::run(healthcheck),
        Command::Databases(databases) => databases.run(),
        Command::Copy(copy) => copy.run(),
        Command::Drop(drop) => drop.run(),
        Command::Changes(changes) => changes.run(),
        Command::Import(import) => import.run(),
        Command::Backup(backup) => backup.run(),
        Command::Export(export) => export.run(),
        Command::Restore(restore) => restore.run(),
        Command::Archive(archive) => archive.run(),
        Command::DumpFile(dump) => dump.run(),
        Command::Completions(completions) => completions.run(Args::command()),
        Command::Man(man) => man.run(Args::command()),
    };
    ExitStatus::finish(result)
}
