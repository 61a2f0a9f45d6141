//! The cluster that a command connects to.
//!
//! Commands flatten [`ClusterArgs`] into their arguments and take the words `[TARGET] [DATABASE]`.
//! A target is a URL, a list of `HOST:PORT`, a node-store file, the data directory of a node, or
//! `@NAME` for a profile of the configuration file.
//! Without one, the environment decides: see [`Config::from_env`].

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dqlite_client::internal::duration::{BareNumber, parse_positive};
use dqlite_client::internal::secrets::redacted;
use dqlite_client::node_store::YamlFile;
use dqlite_client::tls::{Files, Identity, Tls};
use dqlite_client::{Address, Config};
use dqlite_control::address::of_single_node;

use super::config_file::{ConfigFile, Profile};
use super::duration_flags::{duration, milliseconds};
use super::exit_status::ExitStatus;
use super::failure::{Context as _, Failure, Result};

const HEADING: &str = "Connection";
const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// The options of all commands that connect to a cluster.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ClusterArgs {
    /// Addresses of the cluster, separated by commas, or `file://PATH` of a cluster.yaml.
    #[arg(short, long, value_name = "SERVERS", value_delimiter = ',', help_heading = HEADING)]
    pub(crate) servers: Vec<String>,
    /// The certificate of this client. Without --ca it is trusted, too.
    #[arg(short, long, value_name = "FILE", help_heading = HEADING)]
    pub(crate) cert: Option<PathBuf>,
    /// The private key of the certificate.
    #[arg(short, long, value_name = "FILE", help_heading = HEADING)]
    pub(crate) key: Option<PathBuf>,
    /// The trusted CA certificates. Turns TLS on.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub(crate) ca: Option<PathBuf>,
    /// The name that the certificates of all servers contain.
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub(crate) tls_server_name: Option<String>,
    /// The timeout for connecting and for each statement, such as 2s or 500ms.
    #[arg(long, value_name = "TIME", value_parser = duration, help_heading = HEADING)]
    pub(crate) timeout: Option<Duration>,
}

/// The words `[TARGET] [DATABASE]` of a command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Words<'a> {
    pub(crate) target: Option<&'a str>,
    pub(crate) database: Option<&'a str>,
}

impl<'a> Words<'a> {
    /// Tells targets and databases apart. A single word is a target if it looks like one.
    pub(crate) fn read(words: &'a [String]) -> Result<Self> {
        match words {
            [] => Ok(Self::default()),
            [word] if is_target(word) => Ok(Self {
                target: Some(word),
                database: None,
            }),
            [word] => Ok(Self {
                target: None,
                database: Some(word),
            }),
            [target, database] => Ok(Self {
                target: Some(target),
                database: Some(database),
            }),
            [_, _, surplus, ..] => {
                let surplus = redacted(surplus);
                let text = format!("unexpected argument {surplus:?} after the database");
                Err(Failure::usage(text))
            }
        }
    }

    /// Returns true if the words spell out this database, alone or at the end of the target.
    pub(crate) fn names(self, database: &str) -> bool {
        let without_options = self.target.and_then(|target| target.split('?').next());
        let before = without_options.and_then(|target| target.strip_suffix(database));
        self.database.is_some() || before.is_some_and(|before| before.ends_with('/'))
    }
}

/// Returns true for addresses, URLs and paths with a slash. Other words are names of databases,
/// even if there is a file of that name.
pub(crate) fn is_target(word: &str) -> bool {
    matches!(word, "localhost" | "." | "..")
        || word.starts_with('@')
        || word.contains([':', '/', ','])
        || word.parse::<IpAddr>().is_ok()
}

impl ClusterArgs {
    /// The configuration for a command that names no database.
    pub(crate) fn config_of(&self, target: Option<&str>) -> Result<Config> {
        let database = None;
        self.config(Words { target, database })
    }

    /// The configuration for these options and words. No request is sent.
    pub(crate) fn config(&self, words: Words<'_>) -> Result<Config> {
        if let Some(name) = words.target.and_then(|target| target.strip_prefix('@')) {
            let file = ConfigFile::read()?;
            let profile = file.profile(name)?;
            let target = Some(profile.url.as_str());
            return self.or_those_of(profile)?.config(Words { target, ..words });
        }
        let mut config = match (words.target, self.servers.as_slice()) {
            (Some(_), [_, ..]) => {
                return Err(Failure::usage(
                    "give the servers once: as a word or with -s",
                ));
            }
            (Some(target), []) => with_environment(target, of_target(target)?)?,
            (None, []) => Config::from_env()?,
            (None, servers) => with_environment("", of_servers(servers)?)?,
        };
        if let Some(database) = words.database {
            database.clone_into(&mut config.database);
        }
        if let Some(timeout) = self.timeout {
            config = config.with_timeout(timeout).with_connect_timeout(timeout);
        }
        if let Some(tls) = self.tls()? {
            config = config.with_tls(tls);
        }
        if let Some(warning) = config.expiry_warning() {
            eprintln!("warning: {warning}");
        }
        Ok(config.check()?)
    }

    /// Fills the missing options with those of a profile.
    fn or_those_of(&self, profile: &Profile) -> Result<Self> {
        let mut all = self.clone();
        all.ca = all.ca.or_else(|| profile.ca.clone());
        all.cert = all.cert.or_else(|| profile.cert.clone());
        all.key = all.key.or_else(|| profile.key.clone());
        let name = || profile.tls_server_name.clone();
        all.tls_server_name = all.tls_server_name.or_else(name);
        if let (None, Some(time)) = (all.timeout, &profile.timeout) {
            let time = milliseconds(time);
            all.timeout = Some(time.map_err(Failure::usage)?);
        }
        Ok(all)
    }

    /// The command line that gives these options.
    pub(crate) fn to_arguments(&self) -> Vec<OsString> {
        let time = self.timeout.map(|time| format!("{}ms", time.as_millis()));
        let servers = (!self.servers.is_empty()).then(|| self.servers.join(","));
        let path = |path: &Option<PathBuf>| path.clone().map(PathBuf::into_os_string);
        let options = [
            ("--servers", servers.map(OsString::from)),
            ("--cert", path(&self.cert)),
            ("--key", path(&self.key)),
            ("--ca", path(&self.ca)),
            (
                "--tls-server-name",
                self.tls_server_name.clone().map(OsString::from),
            ),
            ("--timeout", time.map(OsString::from)),
        ];
        let given = options
            .into_iter()
            .filter_map(|(name, value)| Some([name.into(), value?]));
        given.flatten().collect()
    }

    /// The certificates of the options, or `None` if no option concerns TLS.
    pub(crate) fn tls(&self) -> Result<Option<Tls>> {
        let wrong = |text: String| Failure::usage(text);
        let mut files = match (&self.ca, &self.cert) {
            (Some(ca), _) => Files::new(ca.clone()),
            (None, Some(cert)) => Files::new(cert.clone()),
            (None, None) if self.key.is_some() => {
                return Err(wrong(
                    "--key needs --cert, the certificate of the key".into(),
                ));
            }
            (None, None) if self.tls_server_name.is_some() => {
                Files::system().map_err(|error| wrong(error.to_string()))?
            }
            (None, None) => return Ok(None),
        };
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => files = files.with_identity(cert.clone(), key.clone()),
            (Some(cert), None) => {
                let text = format!("--cert {} needs --key, its private key", cert.display());
                return Err(wrong(text));
            }
            (None, Some(key)) => {
                let text = format!("--key {} needs --cert, its certificate", key.display());
                return Err(wrong(text));
            }
            (None, None) => {}
        }
        files.server_name.clone_from(&self.tls_server_name);
        if self.ca.is_none() && files.server_name.is_none() {
            // go-dqlite expects the first name of its own certificate from all servers.
            let own = Identity::load(&files).map_err(|error| wrong(error.to_string()))?;
            let facts = own.signers().first();
            files.server_name = facts.and_then(|facts| facts.names.first().cloned());
        }
        let tls = Tls::load(files).map_err(|error| wrong(error.to_string()))?;
        Ok(Some(tls))
    }
}

fn of_servers(servers: &[String]) -> Result<Config> {
    let (files, hosts): (Vec<&String>, Vec<&String>) =
        servers.iter().partition(|server| server.contains("://"));
    let mut config = match files.as_slice() {
        [] => without_hosts()?,
        [file] => of_target(file)?,
        [_, second, ..] => {
            let second = redacted(second);
            let text = format!("-s takes one URL or file, and {second:?} is a second one");
            return Err(Failure::usage(text));
        }
    };
    for host in hosts {
        config.hosts.push(Address::parse(host.trim())?);
    }
    Ok(config)
}

/// A configuration to which hosts are added. The secret of the environment applies, as for URLs.
fn without_hosts() -> Result<Config> {
    Ok(Config::new([]).with_environment_secret()?)
}

fn of_target(target: &str) -> Result<Config> {
    let file = target
        .strip_prefix("file://")
        .filter(|path| !path.contains('?'));
    let path = Path::new(file.unwrap_or(target));
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => of_data_directory(path),
        Ok(_) => of_file(path),
        Err(error) if file.is_some() || target.starts_with(['/', '.']) => {
            let name = redacted(file.unwrap_or(target));
            let mut text = format!("cannot read the node store {name}: {error}");
            if path.with_file_name("info.yaml").exists() {
                text.push_str(". After a data directory, give the database as a word of its own");
            }
            Err(Failure::usage(text))
        }
        Err(_) => Ok(Config::parse(target)?),
    }
}

/// Connects to the Unix socket of the node in this directory, and knows the other members.
fn of_data_directory(directory: &Path) -> Result<Config> {
    let (socket, members) = (directory.join("node.sock"), directory.join("cluster.yaml"));
    if let Err(error) = socket.try_exists() {
        let path = directory.display();
        let text = format!("cannot read {path}: {error}. Run this as the user of its node");
        return Err(Failure::usage(text));
    }
    let mut config = without_hosts()?;
    let own = Address::unix(&socket, None);

    // A single node has no port, and another user could listen at the address in `cluster.yaml`.
    if own.leads_as() == of_single_node(directory) {
        if is_abandoned(&socket) {
            let text = format!(
                "the single node in {} is not running, and nothing was sent. Start the \
                 application whose data_dir this is, and repeat the command while it runs",
                directory.display()
            );
            return Err(Failure::new(ExitStatus::Unreachable, text));
        }
        config.hosts.push(own);
        return Ok(config);
    }

    if socket.exists() {
        config.hosts.push(own);
    }
    if members.exists() {
        return Ok(config.with_store(Arc::new(YamlFile::new(members, false))));
    }
    if config.hosts.is_empty() {
        let text = format!(
            "{} holds neither node.sock nor cluster.yaml: it is not the data directory of a node",
            directory.display()
        );
        return Err(Failure::usage(text));
    }
    Ok(config)
}

/// Returns true if no node listens at this socket. A node that was killed leaves the file behind.
fn is_abandoned(socket: &Path) -> bool {
    match UnixStream::connect(socket) {
        Ok(_) => false,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused || !socket.exists(),
    }
}

fn of_file(path: &Path) -> Result<Config> {
    let mut start = Vec::new();
    let limit = u64::try_from(SQLITE_HEADER.len()).unwrap_or(u64::MAX);
    File::open(path)
        .and_then(|file| file.take(limit).read_to_end(&mut start))
        .context(format_args!("read the node store {}", path.display()))?;
    if start == SQLITE_HEADER {
        let text = format!(
            "{0} is a SQLite database, not a list of servers. `dqlite import {0}` loads it into a \
             cluster. Node stores of go-dqlite must be in its YAML format: cluster.yaml.",
            path.display()
        );
        return Err(Failure::usage(text));
    }
    Ok(without_hosts()?.with_store(Arc::new(YamlFile::new(path, false))))
}

/// Applies the variables that concern what neither the options nor the target say.
fn with_environment(target: &str, mut config: Config) -> Result<Config> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if let Some(database) = variable("DQLITE_DATABASE") {
        config = config.or_database(database);
    }

    let parameters = target.split(['?', '&']).skip(1);
    for (name, parameter) in [
        ("DQLITE_TIMEOUT", "timeout="),
        ("DQLITE_CONNECT_TIMEOUT", "connect_timeout="),
    ] {
        let is_in_target = parameters.clone().any(|pair| pair.starts_with(parameter));
        let Some(text) = variable(name).filter(|_| !is_in_target) else {
            continue;
        };
        // These variables count in seconds, as in URLs.
        let time = parse_positive(&text, BareNumber::Seconds)
            .map_err(|reason| Failure::usage(format!("{name}: {reason}")))?;
        if name == "DQLITE_TIMEOUT" {
            config.timeout = time;
        } else {
            config.connect_timeout = time;
        }
    }

    if !config.is_secure() && variable("DQLITE_TLS_CA").is_some() {
        let tls = Tls::from_environment().map_err(Failure::usage)?;
        config = config.with_tls(tls);
    }
    Ok(config)
}

/// Parses the address under which other nodes reach a node.
pub(crate) fn node_address(text: &str) -> Result<String, String> {
    let address = Address::advertised(text).map_err(|error| error.to_string())?;
    Ok(address.canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn hosts(config: &Config) -> Vec<&str> {
        config.hosts.iter().map(Address::as_str).collect()
    }

    #[test]
    fn single_words_are_told_apart() {
        for (word, is_a_target) in [
            ("h1:9001", true),
            ("dqlite://h1/app", true),
            ("10.0.0.1", true),
            ("localhost", true),
            ("h1,h2", true),
            ("./data", true),
            ("app", false),
            ("db.bin", false),
        ] {
            let given = words(&[word]);
            let read = Words::read(&given).unwrap();
            assert_eq!(read.target.is_some(), is_a_target, "{word}");
            assert_eq!(read.database.is_some(), !is_a_target, "{word}");
        }
        assert!(Words::read(&words(&["h:1", "app", "more"])).is_err());
    }

    #[test]
    fn servers_may_be_addresses_and_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster.yaml");
        fs::write(&file, "- ID: 1\n  Address: h3:1\n  Role: 0\n").unwrap();
        let args = ClusterArgs {
            servers: words(&["h1:1", "h2:2", &format!("file://{}", file.display())]),
            timeout: Some(Duration::from_secs(2)),
            ..ClusterArgs::default()
        };
        let database = Words {
            target: None,
            database: Some("app"),
        };
        let config = args.config(database).unwrap();
        assert_eq!(hosts(&config), ["h1:1", "h2:2"]);
        let options = args.to_arguments();
        assert_eq!(options.len(), 4);
        assert_eq!(options[2..], ["--timeout", "2000ms"]);
        assert_eq!(
            (config.database.as_str(), config.timeout.as_secs()),
            ("app", 2)
        );
    }

    #[test]
    fn data_directories_and_files_are_targets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display().to_string();
        let error = of_target(&path).unwrap_err().to_string();
        assert!(
            error.contains("neither node.sock nor cluster.yaml"),
            "{error}"
        );
        fs::write(folder.path().join("node.sock"), "").unwrap();
        fs::write(
            folder.path().join("info.yaml"),
            "ID: 1\nAddress: h1:1\nRole: 0\n",
        )
        .unwrap();
        let config = of_target(&path).unwrap();
        assert_eq!(config.hosts[0].leads_as(), "h1:1");
        let database = folder.path().join("old.db");
        fs::write(&database, b"SQLite format 3\0...").unwrap();
        let error = of_target(&database.display().to_string()).unwrap_err();
        assert!(error.to_string().contains("dqlite import"), "{error}");
    }

    #[test]
    fn wrong_options_are_usage_errors() {
        let only_cert = ClusterArgs {
            cert: Some("client.pem".into()),
            ..ClusterArgs::default()
        };
        let error = only_cert.config(Words::default()).unwrap_err();
        assert_eq!(error.status, ExitStatus::Usage);
        assert!(error.to_string().contains("needs --key"), "{error}");
    }
}
