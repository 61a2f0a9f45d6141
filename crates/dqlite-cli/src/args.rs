//! The command line.

use clap::{Parser, Subcommand};

use crate::changes::Changes;
use crate::cli::documentation::{Completions, Man};
use crate::cluster::Cluster;
use crate::databases::{CopyDatabase, Databases, DropDatabase};
use crate::decode_capture::Wire;
use crate::healthcheck::Healthcheck;
use crate::node_commands::NodeCommand;
use crate::secret::Secret;
use crate::shell::ShellArgs;
use crate::tls::Tls;
use crate::transfer::archive::ArchiveCommand;
use crate::transfer::dump::DumpFile;
use crate::transfer::{BackupCommand, ExportCommand, Import, Restore};

const FORMS: &str = "\
Without a command, a shell starts:
  dqlite HOST:PORT/DATABASE
  dqlite -s HOST:PORT DATABASE [STATEMENT]";

/// Replicated SQLite: nodes and tools of dqlite.
#[derive(Debug, Parser)]
#[command(name = "dqlite", version, max_term_width = 100, after_help = FORMS)]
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
    Databases(Databases),
    Copy(CopyDatabase),
    Drop(DropDatabase),
    Changes(Changes),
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
    #[command(subcommand)]
    Tls(Tls),
    /// Create a secret that encrypts the connections of a cluster.
    #[command(subcommand)]
    Secret(Secret),
    /// Decode captures of the wire protocol.
    #[command(subcommand)]
    Wire(Wire),
    Completions(Completions),
    Man(Man),
    #[command(hide = true)]
    DumpFile(DumpFile),
}
