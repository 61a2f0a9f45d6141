//! The commands. Each parses its arguments, calls the module that does the work, and prints.

mod archive;
mod backup;
mod changes;
mod cluster;
pub(crate) mod command_line;
mod databases;
mod documentation;
mod export;
mod healthcheck;
mod import;
mod jobs;
#[cfg_attr(not(target_os = "linux"), path = "no_node.rs")]
mod node;
mod restore;
mod secret;
mod sessions;
mod tls;
mod transfer;
mod wire;

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory as _, Parser, Subcommand};

use self::archive::ArchiveCommand;
use self::backup::BackupCommand;
use self::changes::Changes;
use self::cluster::Cluster;
use self::databases::{CopyDatabase, Databases, DropDatabase};
use self::documentation::{Completions, Man};
use self::export::{DumpFile, ExportCommand};
use self::healthcheck::Healthcheck;
use self::import::Import;
use self::jobs::{Jobs, Leases};
use self::node::NodeCommand;
use self::restore::Restore;
use self::secret::Secret;
use self::sessions::{OneSession, Sessions, Statements};
use self::tls::Tls;
use self::wire::Wire;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::finish;
use crate::shell::{self, ShellArgs};

const FORMS: &str = "\
Without a command, a shell starts:
  dqlite HOST:PORT/DATABASE
  dqlite -s HOST:PORT DATABASE [STATEMENT]";

/// Scripts take the second word of `dqlite --version` for the version, so the build follows it.
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (build ",
    env!("DQLITE_BUILD_ID"),
    ")"
);

/// Replicated SQLite: nodes and tools of dqlite.
#[derive(Debug, Parser)]
#[command(name = "dqlite", version = VERSION, max_term_width = 100, after_help = FORMS)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Shell(ShellArgs),
    /// Show and change the members of a running cluster.
    #[command(subcommand)]
    Cluster(Cluster),
    Healthcheck(Healthcheck),
    #[command(flatten)]
    Node(NodeCommand),
    Sessions(Sessions),
    Statements(Statements),
    /// End the running statement of a session.
    Cancel(OneSession),
    /// End a session, and roll its transaction back.
    Kill(OneSession),
    Databases(Databases),
    Copy(CopyDatabase),
    Drop(DropDatabase),
    Changes(Changes),
    Jobs(Jobs),
    Leases(Leases),
    /// Copy a file into a running cluster: an SQLite database, SQL text, CSV or JSON lines.
    Import(Import),
    /// Write a table, a query or the whole database to a file: CSV, JSON lines or SQLite.
    Export(ExportCommand),
    /// Copy a database of a cluster, or all of them, to files.
    Backup(BackupCommand),
    /// Fill an empty database with a backup.
    Restore(Restore),
    Archive(ArchiveCommand),
    /// Create, show and check certificates.
    ///
    /// The exit status is 1 if the reader of the output closes the pipe.
    #[command(subcommand)]
    Tls(Tls),
    /// Create the secret of a cluster, and issue, show or revoke limited credentials.
    #[command(subcommand)]
    Secret(Secret),
    /// Decode captures of the wire protocol.
    #[command(subcommand)]
    Wire(Wire),
    Completions(Completions),
    Man(Man),
    /// Print the licences of this executable.
    Licenses,
    #[command(hide = true)]
    DumpFile(DumpFile),
}

pub(crate) fn run(command: &Command, matches: &ArgMatches) -> ExitCode {
    let own = matches.subcommand().map_or(matches, |(_, own)| own);
    let result = match command {
        Command::Node(command) => return command.run(),
        Command::Tls(tls) => tls::run(tls),
        Command::Wire(wire) => wire::run(wire).map(|()| ExitStatus::Success),
        Command::Secret(secret) => secret::run(secret),
        Command::Shell(args) => shell::run(args, own),
        Command::Cluster(command) => cluster::run(command),
        Command::Healthcheck(healthcheck) => healthcheck::run(healthcheck),
        Command::Sessions(sessions) => sessions.run(),
        Command::Statements(statements) => statements.run(),
        Command::Cancel(session) => session.cancel(),
        Command::Kill(session) => session.kill(),
        Command::Databases(databases) => databases.run(),
        Command::Copy(copy) => copy.run(),
        Command::Drop(drop) => drop.run(),
        Command::Changes(changes) => changes.run(),
        Command::Jobs(jobs) => jobs.run(),
        Command::Leases(leases) => leases.run(),
        Command::Import(import) => import.run(),
        Command::Backup(backup) => backup.run(),
        Command::Export(export) => export.run(),
        Command::Restore(restore) => restore.run(),
        Command::Archive(archive) => archive.run(),
        Command::DumpFile(dump) => dump.run(),
        Command::Completions(completions) => completions.run(Args::command()),
        Command::Licenses => documentation::licenses(),
        Command::Man(man) => man.run(Args::command()),
    };
    finish(result)
}
