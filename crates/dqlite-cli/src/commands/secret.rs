//! `dqlite secret`: creates the secret that the nodes and clients of a cluster share.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use dqlite_client::tls::{Secret as ClusterSecret, SecretSource};

use crate::cli::exit_status::ExitStatus;
use crate::file::output::write_private;

#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Create a random secret and print it, or write it to a file.
    ///
    /// Nodes and clients that have the same secret encrypt their connections and accept nobody
    /// else. Set it as `DQLITE_SECRET`, as the option `secret`, or as `secret_file`.
    New {
        /// A new file, which only its owner can read.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the CA certificate that is derived from a secret.
    ///
    /// It is no credential. Prometheus or curl verify the HTTPS of a node with it, under the name
    /// `cluster.dqlite.internal`.
    Ca {
        /// The file that contains the secret.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

pub(crate) fn run(command: &Secret) -> Result<ExitStatus> {
    let generate = || ClusterSecret::generate().map(|secret| secret.reveal());
    match command {
        Secret::New { file: None } => writeln!(std::io::stdout(), "{}", generate()?)?,
        Secret::New { file: Some(path) } => write_private(path, &(generate()? + "\n"))?,
        Secret::Ca { file } => {
            let secret = SecretSource::File(file.clone()).read()?;
            write!(std::io::stdout(), "{}", secret.authorities()?)?;
        }
    }
    Ok(ExitStatus::Success)
}
