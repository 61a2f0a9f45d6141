//! `dqlite tls`: creates, shows and checks certificates, with a certificate authority of its own.

mod show;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Subcommand;
use dqlite_client::Config;
use dqlite_client::blocking::probe;

use crate::certificates::{self, CertificateOptions, IssueOptions, hosts, stem};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub(crate) enum Tls {
    /// Create a CA, a certificate for each node, and one for applications.
    Init(CertificateOptions),
    /// Create more certificates with the CA of an earlier `init`. To renew one, move its two files
    /// away first.
    ///
    /// The links between nodes keep the certificate with which they were opened. So after a node's
    /// certificate is renewed, its peers count the former one as in use, and may warn of its
    /// expiry. The links are opened again after a day, or when that node restarts.
    Issue(IssueOptions),
    /// Print the content of certificates. The exit status is 3 if one is not valid today.
    Show {
        /// PEM files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Print one JSON document per line.
        #[arg(long)]
        json: bool,
    },
    /// Connect to each server of a URL and print which check fails.
    Check {
        /// Such as `dqlites://h1:9001,h2:9001?ca=ca.pem&cert=client.pem&key=client.key`.
        target: String,
    },
}

/// Runs the command. Scripts rely on status 1 for every error, except for a file that exists.
pub(crate) fn run(command: &Tls) -> Result<ExitStatus> {
    perform(command).map_err(|failure| match failure.status {
        ExitStatus::Unsafe => failure,
        _ => Failure::failed(failure),
    })
}

fn perform(command: &Tls) -> Result<ExitStatus> {
    let wrote = |paths: Vec<PathBuf>| {
        for path in paths {
            eprintln!("wrote {}", path.display());
        }
    };
    match command {
        Tls::Init(options) => {
            wrote(certificates::init(options)?);
            explain(options)?;
        }
        Tls::Issue(options) => wrote(certificates::issue(options)?),
        Tls::Show { files, json } => return show::show(files, *json),
        Tls::Check { target } => return check(target),
    }
    Ok(ExitStatus::Success)
}

/// Connects to each server and prints the result.
fn check(target: &str) -> Result<ExitStatus> {
    let config = Config::parse(target)?;
    if !config.is_secure() {
        let text = format!("{target} does not use TLS: write dqlites://");
        return Err(Failure::failed(text));
    }

    let mut out = io::stdout().lock();
    let mut result = ExitStatus::Success;
    for address in &config.hosts {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        match probe(&config, address, deadline) {
            Ok(_) => writeln!(out, "{address}  good")?,
            Err(reason) => {
                writeln!(out, "{address}  {reason}")?;
                result = ExitStatus::Unreachable;
            }
        }
    }
    Ok(result)
}

fn explain(options: &CertificateOptions) -> Result<()> {
    let place = options.directory.display();
    let example = hosts(options)?.pop_first().unwrap_or_default();
    let (stem, node) = (stem(&example), options.nodes.first().cloned());
    let node = node.unwrap_or_default();
    eprintln!(
        "\nNext:\n  \
         1. Copy ca.pem and the two files of its host to each node, and start it with\n     \
         tls_ca={place}/ca.pem tls_cert={place}/{stem}.pem tls_key={place}/{stem}.key\n  \
         2. Copy ca.pem, client.pem and client.key to each application, which connects to\n     \
         dqlites://{node}/DATABASE?ca={place}/ca.pem&cert={place}/client.pem\
         &key={place}/client.key\n  \
         3. Do not copy ca.key to any of them: it can sign a certificate for any name.\n     \
         `dqlite tls issue {place} --node HOST:PORT` makes certificates for further nodes."
    );
    Ok(())
}
