//! `dqlite secret`: creates the secret that a cluster shares, and manages limited credentials.

mod revoke;
mod show;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use dqlite_client::tls::internal::{NewCredential, Rights};
use dqlite_client::tls::{Secret as ClusterSecret, SecretSource};
use dqlite_proto::Violation;
use dqlite_proto::database_name::check_database;

use crate::certificates::{client_name, sign_credential};
use crate::cli::duration_flags::{long_duration, require_unit};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::file::output::write_private;

const MIN_LIFETIME: Duration = Duration::from_secs(1);
const MAX_LIFETIME: Duration = Duration::from_hours(3650 * 24);

#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Create a random secret and print it, or write it to a file.
    ///
    /// Nodes and clients that have the same secret encrypt their connections and accept nobody
    /// else. Set it as `DQLITE_SECRET`, as the option `secret`, or as `secret_file`.
    ///
    /// Each process derives a CA key from the secret (HKDF-SHA256, Ed25519), and issues itself a
    /// certificate. A node logs a client that has a wrong or missing secret.
    New {
        /// A new file, which only its owner can read.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Create a limited credential, which a client uses in the place of the secret.
    ///
    /// A credential never administers the cluster, and does not reveal the secret. If the nodes
    /// have `tls_admin`, it cannot list, dump, back up, archive, copy, restore or drop whole
    /// databases either.
    ///
    /// Warnings begin 14 days before a credential or certificate expires. The client warns when it
    /// connects, at most once a day: in Python's logger `dqlite`, the `tracing` target `dqlite`, or
    /// on stderr. Each node that it has used within the last hour has the event
    /// `credential_expiring`, and `credentials` in its status. `dqlite cluster status` names the
    /// credential to an administrator, and the cluster stays `healthy`.
    Issue(Credential),
    /// Print the name, the rights, the databases and the expiry of a credential.
    ///
    /// The exit status is 3 if it is not valid today. Only a cluster knows whether it is revoked.
    Show {
        /// The file that contains the credential.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Print one JSON document per line.
        #[arg(long)]
        json: bool,
    },
    /// Make all nodes refuse a credential or a certificate, and close its connections.
    ///
    /// The revocation is replicated and archived. The exit status is 1 if a member that answers
    /// does not follow it, or refuses the check.
    #[command(after_long_help = include_str!("../help/revoke.txt"))]
    Revoke(revoke::Revoke),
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

#[derive(Debug, clap::Args)]
pub(crate) struct Credential {
    /// The file that contains the secret, or the directory of `dqlite tls init`.
    #[arg(value_name = "FROM")]
    from: PathBuf,
    /// Who gets the credential. A random suffix makes the name unique.
    #[arg(long, value_parser = client_name)]
    name: String,
    /// A database that the credential covers; by default all. Repeat the option for several.
    #[arg(long = "database", value_name = "NAME", value_parser = database)]
    databases: Vec<String>,
    /// Allow no writes, except to temporary tables. Such a session never takes the write lock.
    #[arg(long)]
    read_only: bool,
    /// How long the credential is valid, such as 12h or 90d; at most 3650d.
    #[arg(long, value_name = "TIME", default_value = "730d", value_parser = lifetime)]
    valid_for: Duration,
    /// The option `tls_server_name` of the nodes, if they have certificates and that option.
    #[arg(long, value_name = "NAME")]
    server_name: Option<String>,
    /// Write to a new file, which only its owner can read.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(crate) fn run(command: &Secret) -> Result<ExitStatus> {
    let generate = || ClusterSecret::generate().map(|secret| secret.reveal());
    match command {
        Secret::New { file: None } => writeln!(std::io::stdout(), "{}", generate()?)?,
        Secret::New { file: Some(path) } => write_private(path, &(generate()? + "\n"))?,
        Secret::Issue(credential) => issue(credential)?,
        Secret::Show { file, json } => return show::show(file, *json),
        Secret::Revoke(revoke) => return revoke.run(),
        Secret::Ca { file } => {
            let secret = SecretSource::File(file.clone()).read()?;
            write!(std::io::stdout(), "{}", secret.authorities()?)?;
        }
    }
    Ok(ExitStatus::Success)
}

fn issue(options: &Credential) -> Result<()> {
    let credential = NewCredential {
        name: format!("{}-{:08x}", options.name, fastrand::u32(..)),
        rights: Rights {
            databases: Some(options.databases.clone()).filter(|names| !names.is_empty()),
            may_write: !options.read_only,
        },
        lifetime: options.valid_for,
    };
    let text = if options.from.is_dir() {
        sign_credential(&options.from, &credential, options.server_name.as_deref())?
    } else {
        if options.server_name.is_some() {
            return Err(Failure::failed("--server-name needs a CA, not a secret"));
        }
        let secret = SecretSource::File(options.from.clone()).read()?;
        secret.issue(&credential)?
    };
    match &options.output {
        Some(path) => write_private(path, &(text + "\n"))?,
        None => writeln!(std::io::stdout(), "{text}")?,
    }
    let name = credential.name;
    eprintln!("issued {name}; `dqlite secret revoke {name} TARGET` revokes it");
    Ok(())
}

fn database(text: &str) -> Result<String, Violation> {
    check_database(text).map(|()| text.to_owned())
}

fn lifetime(text: &str) -> Result<Duration, String> {
    require_unit(text, &["d", "h"])?;
    match long_duration(text) {
        Ok(time) if (MIN_LIFETIME..=MAX_LIFETIME).contains(&time) => Ok(time),
        _ => Err("write a time from 1s to 3650d, such as 12h or 90d".to_owned()),
    }
}
