//! Client configuration: addresses of the cluster, database, timeouts.
//!
//! ```text
//! dqlite://h1:9001,h2:9001,[fd00::3]:9001/app?timeout=5s
//! dqlites://h1:9001/app?ca=/etc/app/ca.pem&cert=/etc/app/app.pem&key=/etc/app/app.key
//! dqlite://h1:9001/app?secret_file=/etc/app/secret
//! dqlite+unix:///run/app/node.sock?address=10.0.0.1:9001&database=app
//! file:///var/lib/app/cluster.yaml?database=app&save=1
//! h1:9001,h2/app
//! ```
//!
//! `address` is the address that the node behind a Unix socket advertises. Without it the client
//! cannot tell that this node is the leader, and connects to the leader over TCP.
//!
//! `DQLITE_SECRET` or `DQLITE_SECRET_FILE` apply to all URLs without TLS options of their own;
//! `secret=` without a value turns them off.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::session::Positions;
use dqlite_proto::{Limits, name};

use crate::address::Address;
use crate::consistency::{Consistency, ReadLevel};
use crate::discovery::cache::LeaderCache;
use crate::discovery::node_store::{self, NodeStore};
use crate::discovery::search::RedirectPolicy;
use crate::environment::variable;
use crate::error::{Error, Result};
use crate::transport::security::Security;
#[cfg(feature = "tls")]
use crate::transport::tls::{Options, SecretOptions, Tls};

/// Addresses of a cluster, one of its databases, and timeouts.
///
/// Clones share the known leader, the members and the abilities of each server.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configured addresses. Each search includes them.
    pub hosts: Vec<Address>,
    /// The name of the database.
    pub database: String,
    /// The time limit of a call.
    pub timeout: Duration,
    /// The time limit for finding the leader, connecting and opening the database.
    pub connect_timeout: Duration,
    /// Limits for the size of server replies.
    pub limits: Limits,
    pub(crate) security: Security,
    pub(crate) redirect_policy: Option<RedirectPolicy>,
    #[cfg(feature = "tokio")]
    pub(crate) dialer: Option<Arc<dyn crate::transport::dialer::Dialer>>,
    pub(crate) store: Arc<dyn NodeStore>,
    /// For local reads: the node that answered last.
    pub(crate) leader_cache: Arc<LeaderCache>,
    pub(crate) reads: ReadLevel,
    /// The position of the last write.
    pub(crate) positions: Arc<Positions>,
}

impl Config {
    /// The default database.
    pub const DATABASE: &'static str = "default";
    /// The default time limit of a call.
    pub const TIMEOUT: Duration = Duration::from_mins(1);
    /// The default time limit for connecting.
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a configuration for the cluster that `hosts` belong to.
    pub fn new(hosts: impl IntoIterator<Item = Address>) -> Self {
        Self {
            hosts: hosts.into_iter().collect(),
            database: Self::DATABASE.to_owned(),
            timeout: Self::TIMEOUT,
            connect_timeout: Self::CONNECT_TIMEOUT,
            reads: ReadLevel::default(),
            positions: Arc::default(),
            limits: Limits::default(),
            #[cfg(feature = "tokio")]
            dialer: None,
            security: Security::default(),
            redirect_policy: None,
            store: Arc::new(node_store::InMemoryNodeStore::default()),
            leader_cache: Arc::default(),
        }
    }

    /// Parses a URL, a node-store file or a list of hosts; see the [module page](self).
    pub fn parse(target: &str) -> Result<Self> {
        let wrong = |why: String| Error::config(format!("{why} in {:?}", without_secret(target)));
        let (scheme, rest) = split_scheme(target);
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (mut save, mut consistency) = (false, Consistency::default());
        #[cfg(feature = "tls")]
        let (mut tls, mut secret) = (Options::default(), SecretOptions::default());
        let mut config = match scheme {
            "dqlite" | "dqlites" => hosts_and_database(rest, target)?,
            "" => {
                refuse_file_name(rest)?;
                hosts_and_database(rest, target)?
            }
            "dqlite+unix" => {
                let path = absolute(rest).map_err(wrong)?;
                Self::new([Address::unix(path, None)])
            }
            "file" => Self::new([]),
            other => return Err(wrong(format!("unknown scheme {other:?}"))),
        };
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value).map_err(wrong)?;
            match key {
                "timeout" => config.timeout = duration(&value).map_err(wrong)?,
                "connect_timeout" => config.connect_timeout = duration(&value).map_err(wrong)?,
                "database" => config.database = value,
                "consistency" => consistency = value.parse().map_err(wrong)?,
                "max_staleness" => {
                    config = config.with_max_staleness(duration(&value).map_err(wrong)?);
                }
                "leader_fallback" => {
                    config = config.with_leader_fallback(value == "1" || value == "true");
                }
                "address" if scheme == "dqlite+unix" => {
                    let path = absolute(rest).map_err(wrong)?;
                    config.hosts = vec![Address::unix(path, Some(Address::parse(&value)?))];
                }
                "save" if scheme == "file" => save = value == "1" || value == "true",
                #[cfg(feature = "tls")]
                _ if secret.take(key, &value) => {}
                #[cfg(feature = "tls")]
                _ if scheme.ends_with('s') && tls.take(key, &value) => {}
                _ => return Err(wrong(format!("unknown option {key:?}"))),
            }
        }
        #[cfg(not(feature = "tls"))]
        if scheme == "dqlites" {
            return Err(wrong("TLS, built without the feature tls,".to_owned()));
        }
        #[cfg(feature = "tls")]
        {
            config = match (tls.is_empty(), secret.is_empty()) {
                (true, _) => config.with_secret(secret.or_environment(variable), &wrong)?,
                (false, true) => config,
                (false, false) => {
                    return Err(wrong("a secret and certificate files".to_owned()));
                }
            };
            if scheme == "dqlites" && !config.is_secure() {
                let loaded = tls.or_environment(variable).load();
                config = config.with_tls(loaded.map_err(|error| wrong(error.to_string()))?);
            }
        }
        if scheme == "file" {
            config.store = file(&absolute(rest).map_err(wrong)?, save)?;
        }
        config.with_consistency(consistency).check()
    }

    /// Reads the environment: `DQLITE_URL`, else `DQLITE_HOSTS`, else `localhost:9001`.
    /// `DQLITE_DATABASE`, `DQLITE_TIMEOUT`, `DQLITE_CONNECT_TIMEOUT` and `DQLITE_CONSISTENCY` apply
    /// if the URL does not set them. `DQLITE_TLS_CA`, with `_CERT`, `_KEY` and `_NAME`, turns TLS
    /// on for every kind of URL.
    pub fn from_env() -> Result<Self> {
        Self::from_variables(variable)
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let url = variable("DQLITE_URL");
        let target = url.clone().or_else(|| variable("DQLITE_HOSTS"));
        let mut config = Self::parse(target.as_deref().unwrap_or("localhost:9001"))?;
        let options = url.iter().flat_map(|url| url.split(['?', '&']).skip(1));
        let named = |option: &str| options.clone().any(|pair| pair.starts_with(option));
        if let Some(database) = variable("DQLITE_DATABASE")
            && config.database == Self::DATABASE
        {
            config.database = database;
        }
        let time = |name: &str, option: &str| match variable(name) {
            Some(text) if !named(option) => duration(&text)
                .map(Some)
                .map_err(|why| Error::config(format!("{why} in {name}"))),
            _ => Ok(None),
        };
        if let Some(timeout) = time("DQLITE_TIMEOUT", "timeout=")? {
            config.timeout = timeout;
        }
        if let Some(timeout) = time("DQLITE_CONNECT_TIMEOUT", "connect_timeout=")? {
            config.connect_timeout = timeout;
        }
        if let Some(text) = variable("DQLITE_CONSISTENCY")
            && !named("consistency=")
        {
            let level = text.parse();
            let level = level.map_err(|why| Error::config(format!("{why} in DQLITE_CONSISTENCY")));
            config = config.with_consistency(level?);
        }
        #[cfg(feature = "tls")]
        if matches!(config.security, Security::Plain) && variable("DQLITE_TLS_CA").is_some() {
            let loaded = Options::default().or_environment(variable).load();
            config.security = Security::Tls(loaded.map_err(|error| {
                Error::config(format!("{error} in DQLITE_TLS_CA, _CERT, _KEY and _NAME"))
            })?);
        }
        config.check()
    }

    /// Uses TLS with `DQLITE_SECRET` or `DQLITE_SECRET_FILE` if one of them is set, as
    /// [`parse`](Self::parse) does.
    #[cfg(feature = "tls")]
    pub fn with_environment_secret(self) -> Result<Self> {
        let secret = SecretOptions::default().or_environment(variable);
        self.with_secret(secret, &|why| {
            Error::config(format!("{why} in DQLITE_SECRET"))
        })
    }

    #[cfg(feature = "tls")]
    fn with_secret(self, secret: SecretOptions, wrong: &dyn Fn(String) -> Error) -> Result<Self> {
        let loaded = secret.load().map_err(|error| wrong(error.to_string()))?;
        Ok(match loaded {
            Some(tls) => self.with_tls(tls),
            None => self,
        })
    }

    /// Uses TLS for TCP connections. Unix sockets never use TLS; file permissions protect them.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Self {
        self.security = Security::Tls(tls);
        self
    }

    /// Opens the connections of the tokio API with `dialer`.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn with_dialer(mut self, dialer: Arc<dyn crate::transport::dialer::Dialer>) -> Self {
        self.dialer = Some(dialer);
        self
    }

    /// Returns true if TCP connections use TLS.
    pub const fn is_secure(&self) -> bool {
        !matches!(self.security, Security::Plain)
    }

    /// Restricts the addresses that the client connects to. `accepts` is called with each address
    /// that a server has named, before any connection to it: redirects, members and known leaders.
    /// The configured hosts are always permitted.
    #[must_use]
    pub fn with_redirect_policy(
        mut self,
        accepts: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    ) -> Self {
        self.redirect_policy = Some(RedirectPolicy(accepts));
        self
    }

    /// Changes the database.
    #[must_use]
    pub fn with_database(mut self, database: impl Into<String>) -> Self {
        self.database = database.into();
        self
    }

    /// Changes the time limit of calls.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Changes the time limit for connecting.
    #[must_use]
    pub const fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Stores the members of the cluster in `store`.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn NodeStore>) -> Self {
        self.store = store;
        self
    }

    /// Returns an error if the configuration is invalid. No server is contacted.
    pub fn check(self) -> Result<Self> {
        name::check_database(&self.database).map_err(|violation| {
            Error::config(format!("database {:?}: {violation}", self.database))
        })?;
        if self.hosts.is_empty() && self.store.get()?.is_empty() {
            return Err(Error::config("no addresses of the cluster are given"));
        }
        Ok(self)
    }

    /// Records that the connection to `server` was lost or that it stopped leading. The next search
    /// does not start with it. Connections of this crate call this themselves.
    pub fn forget(&self, server: &Address) {
        self.leader_cache.forget(server);
    }

    /// The last known leader, shared by all clones; `None` if it may have changed.
    pub fn leader(&self) -> Option<Address> {
        self.leader_cache.leader()
    }

    /// A counter that increases when existing connections may no longer be connected to the leader.
    /// Check or close an idle connection that is older than the current value.
    pub fn epoch(&self) -> u64 {
        self.leader_cache.epoch()
    }
}

#[cfg(feature = "yaml")]
#[expect(
    clippy::unnecessary_wraps,
    reason = "the twin without the feature can only fail"
)]
fn file(path: &str, save: bool) -> Result<Arc<dyn NodeStore>> {
    Ok(Arc::new(node_store::YamlFile::new(path, save)))
}

#[cfg(not(feature = "yaml"))]
fn file(path: &str, _save: bool) -> Result<Arc<dyn NodeStore>> {
    Err(Error::config(format!(
        "node store {path}: built without the feature yaml"
    )))
}

/// Returns a URL for error messages.
fn without_secret(target: &str) -> String {
    match target.split_once("secret=") {
        None => target.to_owned(),
        Some((before, after)) => {
            let rest = after.find('&').map_or("", |end| &after[end..]);
            format!("{before}secret=...{rest}")
        }
    }
}

/// Splits the scheme (`dqlite://`, `file:`) from the rest.
fn split_scheme(target: &str) -> (&str, &str) {
    match target.split_once("://") {
        Some((scheme, rest)) => (scheme, rest),
        None => target
            .strip_prefix("file:")
            .map_or(("", target), |rest| ("file", rest)),
    }
}

fn hosts_and_database(text: &str, target: &str) -> Result<Config> {
    let wrong = |why: String| Error::config(format!("{why} in {:?}", without_secret(target)));
    let (hosts, database) = text.split_once('/').unwrap_or((text, ""));
    if hosts.contains('@') {
        return Err(wrong(
            "dqlite has no users and passwords; remove the part before @".into(),
        ));
    }
    let hosts = hosts.split(',').map(|host| Address::parse(host.trim()));
    let config = Config::new(hosts.collect::<Result<Vec<_>>>()?);
    if database.is_empty() {
        return Ok(config);
    }
    Ok(config.with_database(decode(database).map_err(wrong)?))
}

/// Rejects text that looks like the path of a local SQLite file.
fn refuse_file_name(text: &str) -> Result<()> {
    let file = [".db", ".sqlite", ".sqlite3"]
        .iter()
        .any(|end| text.ends_with(end));
    if text == ":memory:" || (file && !text.contains(['/', ','])) || text.starts_with(['/', '.']) {
        return Err(Error::config(format!(
            "{text:?} looks like a file; dqlite connects to servers: \
             give HOST:PORT, a list of them, or dqlite://HOST:PORT/DATABASE"
        )));
    }
    Ok(())
}

fn absolute(path: &str) -> Result<String, String> {
    if path.starts_with('/') {
        return decode(path);
    }
    Err(format!("the path {path:?} is not absolute"))
}

/// Decodes percent-encoding.
fn decode(text: &str) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [byte, after @ ..] = rest {
        rest = after;
        if *byte != b'%' {
            bytes.push(*byte);
            continue;
        }
        let digit = |byte: &u8| {
            char::from(*byte)
                .to_digit(16)
                .and_then(|d| u8::try_from(d).ok())
        };
        let [high, low, after @ ..] = rest else {
            return Err("an incomplete % escape".to_owned());
        };
        let (Some(high), Some(low)) = (digit(high), digit(low)) else {
            return Err("a wrong % escape".to_owned());
        };
        bytes.push(high << 4 | low);
        rest = after;
    }
    String::from_utf8(bytes).map_err(|_| "text that is not UTF-8".to_owned())
}

/// Parses `5`, `5s` or `250ms`.
fn duration(text: &str) -> Result<Duration, String> {
    let (number, unit) = match text.strip_suffix("ms") {
        Some(number) => (number, 0.001),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    number
        .parse::<f64>()
        .ok()
        .and_then(|number| Duration::try_from_secs_f64(number * unit).ok())
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| format!("{text:?} is not a duration; write 5, 5s or 250ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(config: &Config) -> Vec<String> {
        config.hosts.iter().map(Address::canonical).collect()
    }

    #[test]
    fn connection_targets_are_parsed() {
        let config = Config::parse("dqlite://h1:1,H2,[fd00::3]:3/app?timeout=5s").unwrap();
        assert_eq!(hosts(&config), ["h1:1", "h2:9001", "[fd00::3]:3"]);
        assert_eq!(
            (config.database.as_str(), config.timeout.as_secs()),
            ("app", 5)
        );
        let config = Config::parse("h1:9001, h2/app").unwrap();
        assert_eq!((hosts(&config).len(), config.database.as_str()), (2, "app"));
        let config = Config::parse("dqlite+unix:///run/a%20b.sock?database=app").unwrap();
        assert_eq!(hosts(&config), ["/run/a b.sock"]);
        let config = Config::parse("dqlite+unix:///run/node.sock?address=h1:1").unwrap();
        assert!(config.hosts[0].is_named(&Address::parse("h1:1").unwrap()));
        let config = Config::parse("h1?connect_timeout=250ms").unwrap();
        assert_eq!(config.connect_timeout, Duration::from_millis(250));
        assert_eq!(config.database, "default");
    }

    #[test]
    fn invalid_targets_report_reason() {
        for (target, why) in [
            ("", "is empty"),
            ("app.db", "looks like a file"),
            (":memory:", "looks like a file"),
            ("./app", "looks like a file"),
            ("dqlite://user:secret@h:1/app", "no users and passwords"),
            ("dqlite://h:0/app", "port 0"),
            ("dqlite://h:70000/app", "above 65535"),
            ("dqlite://h/app?colour=red", "unknown option \"colour\""),
            ("dqlite://h/app?timeout=soon", "not a duration"),
            ("dqlite://h/app?timeout=0", "not a duration"),
            (
                "h?consistency=strong",
                "must be one of leader, linearizable, local, got",
            ),
            ("dqlite://h/app?timeout=-1", "not a duration"),
            ("dqlite://h/%zz", "% escape"),
            ("dqlite://h/:memory:", "not replicated"),
            ("dqlite://h?database=file:x", "URI"),
            ("dqlites://h/app?ca=/no/such/file", "no such file"),
            ("dqlite://h/app?ca=/no/such/file", "unknown option \"ca\""),
            ("postgres://h/app", "unknown scheme"),
            ("dqlite+unix://node.sock", "not absolute"),
        ] {
            let error = Config::parse(target).unwrap_err();
            assert!(error.to_string().contains(why), "{target}: {error}");
        }
    }

    #[cfg(feature = "tls")]
    #[test]
    fn secret_turns_tls_on_and_stays_out_of_messages() {
        const SECRET: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";
        let url = format!("dqlite://h1:9001/app?secret={SECRET}");
        assert!(Config::parse(&url).unwrap().is_secure());
        assert!(!Config::parse("h1:9001?secret=").unwrap().is_secure());
        for wrong in [
            format!("{url}&colour=red"),
            format!("dqlites://h1?ca=a.pem&secret={SECRET}"),
            format!("dqlite://h:0/app?secret={SECRET}"),
        ] {
            let error = Config::parse(&wrong).unwrap_err().to_string();
            assert!(!error.contains(SECRET), "{error}");
        }
        let error = Config::parse("h1:9001?secret=hunter2")
            .unwrap_err()
            .to_string();
        assert!(error.contains("dqlite secret new"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }

    #[test]
    fn url_overrides_environment() {
        let from = |variables: &'static [(&str, &str)]| {
            Config::from_variables(|name| {
                let found = variables.iter().find(|(key, _)| *key == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        assert_eq!(hosts(&from(&[]).unwrap()), ["localhost:9001"]);
        let config = from(&[("DQLITE_HOSTS", "a,b"), ("DQLITE_DATABASE", "app")]).unwrap();
        assert_eq!((hosts(&config).len(), config.database.as_str()), (2, "app"));
        let both = from(&[
            ("DQLITE_URL", "dqlite://u:1?database=x&timeout=3"),
            ("DQLITE_HOSTS", "a"),
            ("DQLITE_TIMEOUT", "9"),
            ("DQLITE_CONNECT_TIMEOUT", "2s"),
            ("DQLITE_CONSISTENCY", "linearizable"),
        ])
        .unwrap();
        assert_eq!(both.consistency(), Consistency::Linearizable);
        assert_eq!(hosts(&both), ["u:1"]);
        assert_eq!(
            (both.timeout.as_secs(), both.connect_timeout.as_secs()),
            (3, 2)
        );
        let error = from(&[("DQLITE_TIMEOUT", "x")]).unwrap_err().to_string();
        assert!(error.contains("in DQLITE_TIMEOUT"), "{error}");
    }

    #[cfg(feature = "yaml")]
    #[test]
    fn node_store_file_is_accepted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display().to_string();
        assert!(Config::parse(&format!("file://{path}")).is_err());
        let file = folder.path().join("cluster.yaml");
        std::fs::write(file, "- ID: 1\n  Address: h:1\n  Role: 0\n").unwrap();
        let config = Config::parse(&format!("file://{path}?database=app")).unwrap();
        assert_eq!(config.store.get().unwrap().len(), 1);
    }
}
