//! `dqlite secret`: creates the secret that the nodes and clients of a cluster share.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Subcommand;
use dqlite_client::platform;
use dqlite_client::tls::{Secret as ClusterSecret, SecretSource};

use crate::cli::exit_status::ExitStatus;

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
        Secret::New { file: Some(path) } => write(path, &generate()?)?,
        Secret::Ca { file } => {
            let secret = SecretSource::File(file.clone()).read()?;
            write!(std::io::stdout(), "{}", secret.authorities()?)?;
        }
    }
    Ok(ExitStatus::Success)
}

fn write(path: &Path, secret: &str) -> Result<()> {
    let new = platform::private_file()
        .write(true)
        .create_new(true)
        .open(path);
    let mut file = match new {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let text = format!("{} exists and is not overwritten", path.display());
            return Err(ExitStatus::Unsafe.error(text));
        }
        other => other.with_context(|| format!("create {}", path.display()))?,
    };
    writeln!(file, "{secret}").with_context(|| format!("write {}", path.display()))
}
