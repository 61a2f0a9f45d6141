//! A certificate authority for the nodes and clients of one cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dqlite_client::Address;
use dqlite_client::internal::platform;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::tls::internal::NewCredential;
use dqlite_client::tls::{Files, Identity};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Usage, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::cli::failure::{Context as _, Failure, Result};
use crate::file::output;

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 3650;
const CA_NAME: &str = "dqlite CA";
/// The file name, without extension, of the certificate for applications.
const CLIENT: &str = "client";

/// The name and the content of a file.
type NewFile = (String, String);

#[derive(Debug, clap::Args)]
pub(crate) struct CertificateOptions {
    /// The directory of the files.
    pub(crate) directory: PathBuf,
    /// The addresses of the nodes, HOST:PORT. Each host gets a certificate.
    #[arg(long = "node", value_name = "ADDRESS", required = true, num_args = 1..)]
    pub(crate) nodes: Vec<String>,
    /// Additional names in the certificates of all nodes, such as one for the whole cluster.
    #[arg(long = "name", value_name = "NAME", num_args = 1..)]
    names: Vec<String>,
    /// The number of days for which the certificates are valid.
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("nodes", |nodes| nodes.required(false).required_unless_present("client")))]
pub(crate) struct IssueOptions {
    #[command(flatten)]
    common: CertificateOptions,
    /// Create NAME.pem and NAME.key for a client; by default client.pem and client.key.
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = CLIENT)]
    #[arg(value_parser = client_name)]
    client: Option<String>,
}

pub(crate) fn init(options: &CertificateOptions) -> Result<Vec<PathBuf>> {
    let key = KeyPair::generate()?;
    // Two authorities that are created one after the other must have different names.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let params = authority(&format!("{CA_NAME} {:x}", now.as_secs()));
    let mut files = vec![
        ("ca.pem".to_owned(), params.self_signed(&key)?.pem()),
        ("ca.key".to_owned(), key.serialize_pem()),
    ];
    let issuer = Issuer::new(params, key);
    files.extend(signed(options, &issuer)?);
    files.extend(client(CLIENT, options, &issuer)?);
    write(&options.directory, &files)
}

pub(crate) fn issue(options: &IssueOptions) -> Result<Vec<PathBuf>> {
    let common = &options.common;
    let issuer = read_issuer(&common.directory)?;

    let mut files = signed(common, &issuer)?;
    if let Some(name) = &options.client {
        if hosts(common)?.contains(name) {
            return Err(Failure::failed(format!("{name} is the name of a node")));
        }
        files.extend(client(name, common, &issuer)?);
    }
    write(&common.directory, &files)
}

/// The option `tls_revoked` must accept the name. A common name has at most 64 characters, and that
/// of a credential gets a suffix.
pub(crate) fn client_name(text: &str) -> Result<String, &'static str> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let fits = (1..=55).contains(&text.len()) && text.chars().all(is_valid);
    let rule = "use 1 to 55 letters, digits, `-`, `_` and `.`";
    fits.then(|| text.to_owned()).ok_or(rule)
}

/// Returns a limited credential that the CA in the directory has signed.
pub(crate) fn sign_credential(
    directory: &Path,
    credential: &NewCredential,
    server_name: Option<&str>,
) -> Result<String> {
    let issuer = read_issuer(directory)?;
    let path = directory.join("ca.pem");
    let pem = whole_file::read(&path, Limit::CERTIFICATES);
    let pem = pem.context(format_args!("read {}", path.display()))?;
    let authority = CertificateDer::from_pem_slice(&pem)?;
    Ok(credential.sign((&issuer, &authority), server_name)?)
}

fn read_issuer(directory: &Path) -> Result<Issuer<'static, KeyPair>> {
    let path = directory.join("ca.key");
    let key = whole_file::read_text(&path, Limit::CERTIFICATES)
        .context(format_args!("read {}", path.display()))?;
    let key = KeyPair::from_pem(&key).context("ca.key does not contain a private key")?;
    let signers = Identity::load(&Files::new(directory.join("ca.pem")))?;
    let subject = signers.signers().first().map(|signer| &signer.subject);
    let name = subject.and_then(|subject| subject.strip_prefix("CN="));
    let name = name.filter(|name| name.starts_with(CA_NAME));
    let name = name.ok_or_else(|| Failure::failed("ca.pem was not made by `dqlite tls init`"))?;
    Ok(Issuer::new(authority(name), key))
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, CA_DAYS);
    params
}

/// Creates a certificate for each host.
fn signed(options: &CertificateOptions, issuer: &Issuer<'_, KeyPair>) -> Result<Vec<NewFile>> {
    let mut files = Vec::new();
    for host in hosts(options)? {
        let names: BTreeSet<String> = options.names.iter().cloned().collect();
        let names = std::iter::once(host.clone()).chain(names).collect();
        let usages = vec![Usage::ServerAuth, Usage::ClientAuth];
        files.extend(leaf(&stem(&host), names, usages, options.days, issuer)?);
    }
    Ok(files)
}

fn client(
    name: &str,
    options: &CertificateOptions,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<[NewFile; 2]> {
    let names = vec![name.to_owned()];
    leaf(name, names, vec![Usage::ClientAuth], options.days, issuer)
}

fn leaf(
    stem: &str,
    names: Vec<String>,
    usages: Vec<Usage>,
    days: u32,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<[NewFile; 2]> {
    let subject = names.first().cloned().unwrap_or_default();
    let mut params = CertificateParams::new(names).context(format_args!(
        "{subject} cannot be the name in a certificate"
    ))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    set_validity(&mut params, days);
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, issuer)?;
    Ok([
        (format!("{stem}.pem"), certificate.pem()),
        (format!("{stem}.key"), key.serialize_pem()),
    ])
}

/// Sets the validity. It begins yesterday, because clocks differ.
fn set_validity(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now();
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
}

pub(crate) fn hosts(options: &CertificateOptions) -> Result<BTreeSet<String>> {
    let mut hosts = BTreeSet::new();
    for node in &options.nodes {
        let address = Address::parse(node)?;
        let Some(host) = address.host() else {
            return Err(Failure::failed(format!("{node} has no host")));
        };
        if [CLIENT, "ca"].contains(&host) {
            return Err(Failure::failed(format!(
                "a host called {host} would use the file names of another certificate"
            )));
        }
        hosts.insert(host.to_owned());
    }
    Ok(hosts)
}

pub(crate) fn stem(host: &str) -> String {
    host.replace(':', "-")
}

/// Writes the files, or none if one of them exists. Returns their paths.
fn write(directory: &Path, files: &[NewFile]) -> Result<Vec<PathBuf>> {
    let make = platform::create_private_directory(directory);
    make.context(format_args!("create {}", directory.display()))?;
    let paths: Vec<_> = files.iter().map(|(name, _)| directory.join(name)).collect();
    if let Some(path) = paths.iter().find(|path| path.exists()) {
        return Err(output::not_overwritten(path));
    }
    for (path, (_, text)) in paths.iter().zip(files) {
        output::write_private(path, text)?;
    }
    Ok(paths)
}
