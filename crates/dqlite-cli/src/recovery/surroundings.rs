//! Checks what a node needs besides its directory: certificates and the other members.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use dqlite_client::tls::{Files, Tls};
use dqlite_control::address;
use dqlite_node::storage::inspection::{Finding, Inspection, Severity};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Certificates that expire earlier are reported.
const MIN_VALIDITY: Duration = Duration::from_hours(14 * 24);

#[derive(Debug, clap::Args)]
pub(crate) struct Surroundings {
    /// Also check the certificate of the node: its name, its dates, its key and its CA.
    #[arg(long, value_name = "FILE", requires_all = ["key", "ca"])]
    cert: Option<PathBuf>,
    /// The key of the certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The CA certificates that sign the certificates of all nodes.
    #[arg(long, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// Also connect to the other members.
    #[arg(long)]
    network: bool,
}

impl Surroundings {
    /// Returns everything that is wrong.
    pub(crate) fn check(&self, found: &Inspection) -> Vec<Finding> {
        let own = found
            .contents
            .info
            .as_ref()
            .map(|info| info.address.as_str());
        let mut findings = Vec::new();
        if let (Some(cert), Some(key), Some(ca)) = (&self.cert, &self.key, &self.ca) {
            let files = Files::new(ca.clone()).with_identity(cert.clone(), key.clone());
            findings.extend(check_certificate(files, own));
        }
        if self.network {
            let members = found.log.configuration.members.iter();
            let others = members.filter(|member| Some(member.address.as_str()) != own);
            findings.extend(others.filter_map(|member| check_member(&member.address)));
        }
        findings
    }
}

fn check_certificate(files: Files, address: Option<&str>) -> Option<Finding> {
    let host = address.map(address::host);
    let tls = match &host {
        Some(host) => Tls::for_node(files, host),
        None => Tls::load(files),
    };
    let problem = match tls {
        Err(reason) => reason.to_string(),
        Ok(tls) => {
            let identity = tls.identity();
            let left = identity.own()?.left(SystemTime::now());
            if left.is_some_and(|left| left > MIN_VALIDITY) {
                return None;
            }
            let days = left.unwrap_or_default().as_secs() / 86_400;
            format!("expires in {days} days")
        }
    };
    let advice = "create a new one with dqlite tls, or ask your CA";
    Some(warning("certificate", problem, advice))
}

fn check_member(address: &str) -> Option<Finding> {
    let connected = address.to_socket_addrs().and_then(|mut all| {
        let place = all.next().ok_or(std::io::ErrorKind::NotFound)?;
        TcpStream::connect_timeout(&place, CONNECT_TIMEOUT)
    });
    let reason = connected.err()?;
    let advice = "start this node, or check the network and its firewalls";
    Some(warning(
        address,
        format!("cannot be reached: {reason}"),
        advice,
    ))
}

fn warning(subject: &str, problem: String, advice: &str) -> Finding {
    Finding {
        severity: Severity::Warning,
        subject: subject.to_owned(),
        problem,
        advice: advice.to_owned(),
    }
}
