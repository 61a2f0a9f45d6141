//! The commands that run a node or open its data directory. They need Linux; other systems get
//! `no_node.rs`.

mod convert;
mod doctor;
mod engine;
mod play;
mod recover;
mod serve;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Subcommand, ValueEnum};
use dqlite_control::VERSION;
use dqlite_control::options::help_text;

use self::convert::Convert;
use self::doctor::Doctor;
use self::engine::Engine;
use self::play::Play;
use self::recover::Recover;
use self::serve::Serve;
use crate::cli::failure::finish;
use crate::node_process;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    Doctor(Doctor),
    Recover(Recover),
    Convert(Convert),
    Serve(Serve),
    Play(Play),
    /// Run a node for the application that starts this process.
    // Its exit statuses are its own; `dqlite-control/src/exit.rs` lists them.
    Node(Node),
    /// Supervise the node that several workers share. The first worker starts this command.
    #[command(hide = true)]
    SharedSupervisor {
        data_dir: PathBuf,
    },
    /// Describe the libraries in this executable.
    #[command(subcommand, hide = true)]
    Engine(Engine),
}

impl NodeCommand {
    pub(crate) fn run(&self) -> ExitCode {
        finish(match self {
            Self::Node(_) => return node_process::run(),
            Self::SharedSupervisor { data_dir } => {
                match dqlite::internal::supervise_shared(data_dir) {
                    Ok(status) => std::process::exit(status),
                    Err(error) => Err(error.into()),
                }
            }
            Self::Engine(command) => engine::run(*command),
            Self::Doctor(doctor) => doctor::run(doctor),
            Self::Recover(recover) => recover::run(recover),
            Self::Convert(convert) => convert::run(convert),
            Self::Serve(serve) => serve::run(serve),
            Self::Play(play) => play::run(*play),
        })
    }
}

#[derive(Debug, clap::Args)]
#[command(after_long_help = node_help())]
pub(crate) struct Node {
    /// How the process receives its options and reports events.
    #[arg(long, value_enum)]
    pub(crate) control: Control,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Control {
    /// JSON lines on stdin and stdout. The node stops at the end of stdin.
    Stdio,
}

fn node_help() -> String {
    format!(
        "This executable links libdqlite {} and SQLite {}.\n\n\
         Options in the first line of stdin, {{\"type\": \"config\", \"v\": {VERSION}, \
         \"options\": {{...}}, ...}}:\n\n{}",
        dqlite_node::LIBDQLITE_VERSION,
        dqlite_store::sqlite_version(),
        help_text()
    )
}
