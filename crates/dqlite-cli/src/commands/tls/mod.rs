//! `dqlite tls`: creates, shows and checks certificates, with a certificate authority of its own.

mod show;

use std::collections::BTreeSet;
use std::fs::{self};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Subcommand;
use dqlite_client::blocking::probe;
use dqlite_client::platform;
use dqlite_client::tls::{Files, Identity};
use dqlite_client::{Address, Config};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Usage, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

/// The exit status if a file exists already.
const EXIT_EXISTS: u8 = 5;
/// The exit status if a server cannot be reached or a certificate is invalid.
const EXIT_INVALID: u8 = 3;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 3650;
const CA_NAME: &str = "dqlite CA";
/// The file name, without extension, of the certificate for applications.
const CLIENT: &str = "client";

#[derive(Debug, Subcommand)]
pub(crate) enum Tls {
    /// Create a CA, a certificate for each node, and one for applications.
    Init(CertificateOptions),
    /// Create more certificates with the CA of an earlier `init`.
    Issue(CertificateOptions),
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

#[derive(Debug, clap::Args)]
pub(crate) struct CertificateOptions {
    /// The directory of the files.
    directory: PathBuf,
    /// The addresses of the nodes, HOST:PORT. Each host gets a certificate.
    #[arg(long = "node", value_name = "ADDRESS", required = true, num_args = 1..)]
    nodes: Vec<String>,
    /// Additional names in the certificates of all nodes, such as one for the whole cluster.
    #[arg(long = "name", value_name = "NAME", num_args = 1..)]
    names: Vec<String>,
    /// The number of days for which the certificates are valid.
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// A file with its content.
struct NewFile {
    name: String,
    text: String,
}

pub(crate) fn run(command: &Tls) -> ExitCode {
    let result = match command {
        Tls::Init(options) => init(options),
        Tls::Issue(options) => issue(options),
        Tls::Show { files, json } => show::show(files, *json).map(|all_valid| {
            if all_valid {
                TlsResult::Success
            } else {
                TlsResult::Invalid
            }
        }),
        Tls::Check { target } => check(target),
    };
    match result {
        Ok(TlsResult::Success) => ExitCode::SUCCESS,
        Ok(TlsResult::Invalid) => ExitCode::from(EXIT_INVALID),
        Ok(TlsResult::FileExists(path)) => {
            eprintln!("dqlite: {} exists and is not overwritten", path.display());
            ExitCode::from(EXIT_EXISTS)
        }
        Err(reason) => {
            eprintln!("dqlite: {reason:#}");
            ExitCode::FAILURE
        }
    }
}

/// The result of a command.
enum TlsResult {
    Success,
    FileExists(PathBuf),
    Invalid,
}

/// Connects to each server and prints the result.
fn check(target: &str) -> Result<TlsResult> {
    let config = Config::parse(target)?;
    ensure!(
        config.is_secure(),
        "{target} does not use TLS: write dqlites://"
    );
    let mut out = io::stdout().lock();
    let mut result = TlsResult::Success;
    for address in &config.hosts {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        match probe(&config, address, deadline) {
            Ok(_) => writeln!(out, "{address}  good")?,
            Err(reason) => {
                writeln!(out, "{address}  {reason}")?;
                result = TlsResult::Invalid;
            }
        }
    }
    Ok(result)
}

fn init(options: &CertificateOptions) -> Result<TlsResult> {
    let key = KeyPair::generate()?;
    // Two authorities that are created one after the other must have different names.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let params = authority(&format!("{CA_NAME} {:x}", now.as_secs()));
    let mut files = vec![
        file("ca.pem", params.self_signed(&key)?.pem()),
        file("ca.key", key.serialize_pem()),
    ];
    let issuer = Issuer::new(params, key);
    files.extend(signed(options, &issuer)?);
    files.extend(client(options, &issuer)?);
    let result = write(&options.directory, &files)?;
    if let TlsResult::Success = result {
        explain(options)?;
    }
    Ok(result)
}

fn issue(options: &CertificateOptions) -> Result<TlsResult> {
    let path = options.directory.join("ca.key");
    let key = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let key = KeyPair::from_pem(&key).context("ca.key does not contain a private key")?;
    let signers = Identity::load(&Files::new(options.directory.join("ca.pem")))?;
    let subject = signers.signers().first().map(|signer| &signer.subject);
    let name = subject.and_then(|subject| subject.strip_prefix("CN="));
    let name = name.filter(|name| name.starts_with(CA_NAME));
    let name = name.context("ca.pem was not made by `dqlite tls init`")?;
    let issuer = Issuer::new(authority(name), key);
    write(&options.directory, &signed(options, &issuer)?)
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

fn client(options: &CertificateOptions, issuer: &Issuer<'_, KeyPair>) -> Result<[NewFile; 2]> {
    let names = vec![CLIENT.to_owned()];
    leaf(CLIENT, names, vec![Usage::ClientAuth], options.days, issuer)
}

fn leaf(
    stem: &str,
    names: Vec<String>,
    usages: Vec<Usage>,
    days: u32,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<[NewFile; 2]> {
    let subject = names.first().cloned().unwrap_or_default();
    let mut params = CertificateParams::new(names)
        .with_context(|| format!("{subject} cannot be the name in a certificate"))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    set_validity(&mut params, days);
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, issuer)?;
    Ok([
        file(&format!("{stem}.pem"), certificate.pem()),
        file(&format!("{stem}.key"), key.serialize_pem()),
    ])
}

/// Sets the validity. It begins yesterday, because clocks differ.
fn set_validity(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now();
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
}

fn hosts(options: &CertificateOptions) -> Result<BTreeSet<String>> {
    let mut hosts = BTreeSet::new();
    for node in &options.nodes {
        let address = Address::parse(node)?;
        let Some(host) = address.host() else {
            bail!("{node} has no host");
        };
        ensure!(
            ![CLIENT, "ca"].contains(&host),
            "a host called {host} would use the file names of another certificate"
        );
        hosts.insert(host.to_owned());
    }
    Ok(hosts)
}

fn stem(host: &str) -> String {
    host.replace(':', "-")
}

fn file(name: &str, text: String) -> NewFile {
    NewFile {
        name: name.to_owned(),
        text,
    }
}

/// Writes the files, or none if one of them exists.
fn write(directory: &Path, files: &[NewFile]) -> Result<TlsResult> {
    let make = platform::create_private_directory(directory);
    make.with_context(|| format!("create {}", directory.display()))?;
    let paths = files.iter().map(|file| directory.join(&file.name));
    if let Some(path) = paths.clone().find(|path| path.exists()) {
        return Ok(TlsResult::FileExists(path));
    }
    for (file, path) in files.iter().zip(paths) {
        platform::private_file()
            .write(true)
            .create_new(true)
            .open(&path)
            .and_then(|mut opened| opened.write_all(file.text.as_bytes()))
            .with_context(|| format!("write {}", path.display()))?;
    }
    for file in files {
        eprintln!("wrote {}", directory.join(&file.name).display());
    }
    Ok(TlsResult::Success)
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
