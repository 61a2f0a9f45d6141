//! Server addresses: `HOST:PORT`, or the path of a Unix socket.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::{Error, Result};
use crate::support::secrets::redacted;
use crate::support::whole_file::{self, Limit};

/// The port of an address that has none.
pub const DEFAULT_PORT: u16 = 9001;

const MAX_HOST_BYTES: usize = 253;

/// The address of a server.
///
/// It keeps the original text, because other programs compare addresses as text. Two addresses are
/// equal if their canonical forms are equal: host in lower case, IPv6 in brackets and in its
/// shortest form, port without leading zeros.
#[derive(Clone, Debug)]
pub struct Address {
    given: String,
    endpoint: Endpoint,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Endpoint {
    Tcp {
        host: String,
        port: u16,
    },
    Unix {
        path: PathBuf,
        leads_as: Option<Box<Address>>,
    },
}

impl Address {
    /// Parses `HOST:PORT`, or `HOST` with port 9001. An IPv6 address must be in brackets.
    pub fn parse(text: &str) -> Result<Self> {
        Self::tcp(text, Some(DEFAULT_PORT))
    }

    /// Parses the address that a node advertises to others. It must have a port, and it cannot be a
    /// wildcard.
    pub fn advertised(text: &str) -> Result<Self> {
        Self::tcp(text, None)
    }

    /// Parses an address to listen on, which may be a wildcard, and returns the canonical form that
    /// the resolver accepts.
    ///
    /// ```
    /// use dqlite_client::Address;
    ///
    /// assert_eq!(Address::to_listen_on("*:9001").unwrap(), "0.0.0.0:9001");
    /// assert_eq!(Address::to_listen_on("DB1:9001").unwrap(), "db1:9001");
    /// assert!(Address::to_listen_on("*:0").is_err());
    /// ```
    pub fn to_listen_on(text: &str) -> Result<String> {
        let wrong = |why: String| Error::config(format!("address {text:?}: {why}"));
        let Some(wildcard) = wildcard(text) else {
            return Self::advertised(text).map(|address| address.canonical());
        };
        let (_, port) = split(text, None).map_err(wrong)?;
        Ok(format!("{wildcard}:{port}"))
    }

    /// Returns true if the text means all interfaces: `*`, `0.0.0.0` or `[::]`, with a port.
    pub fn is_wildcard(text: &str) -> bool {
        wildcard(text).is_some()
    }

    /// A Unix socket. The server behind it counts as the leader only if it reports `advertised` as
    /// the leader. The default for the `node.sock` of a data directory is the address in the
    /// `info.yaml` beside it, which is read now. Without an address, each answer is a redirect.
    pub fn unix(path: impl Into<PathBuf>, advertised: Option<Self>) -> Self {
        let path = path.into();
        let advertised = advertised.or_else(|| node_behind(&path));
        Self {
            given: path.display().to_string(),
            endpoint: Endpoint::Unix {
                path,
                leads_as: advertised.map(Box::new),
            },
        }
    }

    /// The original text.
    pub fn as_str(&self) -> &str {
        &self.given
    }

    /// The canonical form, for comparisons.
    pub fn canonical(&self) -> String {
        match &self.endpoint {
            Endpoint::Tcp { host, port } if host.contains(':') => format!("[{host}]:{port}"),
            Endpoint::Tcp { host, port } => format!("{host}:{port}"),
            Endpoint::Unix { path, .. } => path.display().to_string(),
        }
    }

    /// The host, without brackets; `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        match &self.endpoint {
            Endpoint::Tcp { host, .. } => Some(host),
            Endpoint::Unix { .. } => None,
        }
    }

    /// The port; `None` for a Unix socket.
    pub const fn port(&self) -> Option<u16> {
        match &self.endpoint {
            Endpoint::Tcp { port, .. } => Some(*port),
            Endpoint::Unix { .. } => None,
        }
    }

    /// The path of a Unix socket; `None` for TCP.
    pub fn path(&self) -> Option<&Path> {
        match &self.endpoint {
            Endpoint::Tcp { .. } => None,
            Endpoint::Unix { path, .. } => Some(path),
        }
    }

    /// The address that other nodes use for this server: the advertised one for a Unix socket.
    pub fn leads_as(&self) -> &str {
        match &self.endpoint {
            Endpoint::Unix {
                leads_as: Some(advertised),
                ..
            } => advertised.as_str(),
            Endpoint::Tcp { .. } | Endpoint::Unix { .. } => self.as_str(),
        }
    }

    /// Returns true if this is the socket of a node that had not started when the address was made,
    /// and whose directory now names `leader`.
    pub(crate) fn has_become(&self, leader: &Self) -> bool {
        match &self.endpoint {
            Endpoint::Unix {
                path,
                leads_as: None,
            } => node_behind(path).as_ref() == Some(leader),
            Endpoint::Unix { .. } | Endpoint::Tcp { .. } => false,
        }
    }

    /// The host of [`Self::leads_as`]; `None` for a Unix socket whose node is unknown.
    pub(crate) fn advertised_host(&self) -> Option<&str> {
        match &self.endpoint {
            Endpoint::Tcp { host, .. } => Some(host),
            Endpoint::Unix { leads_as, .. } => leads_as.as_ref()?.host(),
        }
    }

    pub(crate) const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns true if `leader`, as reported by the server at this address, is that server itself.
    pub(crate) fn is_named(&self, leader: &Self) -> bool {
        match &self.endpoint {
            Endpoint::Unix {
                leads_as: Some(advertised),
                ..
            } => **advertised == *leader,
            Endpoint::Tcp { .. } | Endpoint::Unix { .. } => self == leader,
        }
    }

    fn tcp(text: &str, default_port: Option<u16>) -> Result<Self> {
        let shown = redacted(text);
        if shown != text {
            let why = "has a user or options; write HOST:PORT";
            return Err(Error::config(format!("address {shown:?}: {why}")));
        }

        let wrong = |why: String| Error::config(format!("address {text:?}: {why}"));
        let (host, port) = split(text, default_port).map_err(wrong)?;
        let host = check_host(host).map_err(wrong)?;
        let endpoint = Endpoint::Tcp { host, port };
        let given = text.to_owned();
        let address = Self { given, endpoint };

        if has_port(text) {
            return Ok(address);
        }
        Ok(Self {
            given: address.canonical(),
            ..address
        })
    }
}

/// Returns the address of the node whose data directory has this socket. A single node may have no
/// port, so a client must not follow a redirect to that address.
fn node_behind(socket: &Path) -> Option<Address> {
    // A socket with another name may belong to the node of another directory.
    if !socket.ends_with("node.sock") {
        return None;
    }

    // This must work without the feature `yaml`. A node quotes only an address of IPv6.
    let info = whole_file::read_text(socket.with_file_name("info.yaml"), Limit::SETTINGS).ok()?;
    let address = info.lines().find_map(|it| it.strip_prefix("Address:"))?;
    Address::parse(address.trim().trim_matches(['\'', '"'])).ok()
}

/// The wildcard host in the form that the resolver accepts.
fn wildcard(text: &str) -> Option<&'static str> {
    let (host, _) = text.rsplit_once(':')?;
    let bare = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    match bare {
        None if host == "*" => Some("0.0.0.0"),
        None => {
            let ip = host.parse::<Ipv4Addr>().ok()?;
            ip.is_unspecified().then_some("0.0.0.0")
        }
        Some(inner) => {
            let ip = inner.parse::<Ipv6Addr>().ok()?;
            ip.is_unspecified().then_some("[::]")
        }
    }
}

fn has_port(text: &str) -> bool {
    !text.ends_with(']') && text.contains(':')
}

fn split(text: &str, default_port: Option<u16>) -> Result<(&str, u16), String> {
    if text.is_empty() {
        return Err("is empty; write HOST:PORT".to_owned());
    }
    if text.starts_with('@') {
        return Err("abstract sockets cannot be dialled from another process".to_owned());
    }

    if !has_port(text) {
        let port = default_port.ok_or_else(|| "names no port; write HOST:PORT".to_owned())?;
        return Ok((text, port));
    }

    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    if host.contains(':') && !host.starts_with('[') {
        return Err(if text.parse::<Ipv6Addr>().is_ok() {
            format!("IPv6 needs brackets: [{text}]:PORT or [{host}]:{port}")
        } else {
            "has more than one colon; write HOST:PORT".to_owned()
        });
    }

    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("the port {port:?} is not a number"));
    }
    match port.parse::<u64>() {
        Ok(0) => Err("port 0 cannot be dialled".to_owned()),
        Ok(number) => u16::try_from(number)
            .map(|number| (host, number))
            .map_err(|_| format!("port {number} is above 65535")),
        Err(_) => Err(format!("port {port} is above 65535")),
    }
}

fn check_host(host: &str) -> Result<String, String> {
    const WILDCARD: &str = "a wildcard cannot be dialled; name the host";
    if let Some(open) = host.strip_prefix('[') {
        let inner = open
            .strip_suffix(']')
            .ok_or_else(|| "the bracket is not closed".to_owned())?;
        let ip = inner
            .parse::<Ipv6Addr>()
            .map_err(|_| format!("{inner:?} is not IPv6"))?;
        if ip.is_unspecified() {
            return Err(WILDCARD.to_owned());
        }
        return Ok(ip.to_string());
    }

    if host.is_empty() {
        return Err("names no host".to_owned());
    }
    if host == "*" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(WILDCARD.to_owned());
    }
    if host.len() > MAX_HOST_BYTES {
        return Err(format!("the host has more than {MAX_HOST_BYTES} bytes"));
    }

    let odd = |c: &char| !(c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'));
    if let Some(odd) = host.chars().find(odd) {
        return Err(format!("{odd:?} cannot be part of a host name"));
    }
    let numeric = host
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    if numeric && host.parse::<Ipv4Addr>().is_err() {
        return Err(format!("{host} is not an IPv4 address"));
    }

    Ok(host.to_ascii_lowercase())
}

impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        match (&self.endpoint, &other.endpoint) {
            (Endpoint::Unix { path: a, .. }, Endpoint::Unix { path: b, .. }) => a == b,
            (a, b) => a == b,
        }
    }
}

impl Eq for Address {}

impl Hash for Address {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.canonical().hash(state);
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.given)
    }
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn addresses_compare_by_canonical_form() {
        let canonical = |text| Address::parse(text).unwrap().canonical();
        assert_eq!(canonical("DB1.Internal:09001"), "db1.internal:9001");
        assert_eq!(canonical("[0:0::1]:9001"), "[::1]:9001");
        assert_eq!(canonical("h"), "h:9001");
        assert_eq!(canonical("[::1]"), "[::1]:9001");
        assert_eq!(
            Address::parse("H:1").unwrap(),
            Address::parse("h:01").unwrap()
        );
        assert_eq!(Address::parse("H:1").unwrap().as_str(), "H:1");
    }

    #[test]
    fn invalid_addresses_are_rejected_with_reason() {
        for (text, why) in [
            ("", "is empty"),
            ("h:0", "port 0"),
            ("h:65536", "65536 is above 65535"),
            ("h:99999999999999999999999", "above 65535"),
            ("h:", "not a number"),
            ("h:+1", "not a number"),
            ("h:http", "not a number"),
            (":9001", "no host"),
            ("0.0.0.0:9001", "wildcard"),
            ("[::]:9001", "wildcard"),
            ("*:9001", "wildcard"),
            ("::1:9001", "brackets"),
            ("http://h:1", "more than one colon"),
            ("[::1:9001", "not closed"),
            ("[x]:9001", "not IPv6"),
            ("a b:1", "host name"),
            ("h\0:1", "host name"),
            ("1.2.3:1", "not an IPv4"),
            ("@name", "abstract"),
        ] {
            let error = Address::parse(text).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!(error.to_string().contains(why), "{text:?}: {error}");
        }
        assert!(
            Address::advertised("h")
                .unwrap_err()
                .to_string()
                .contains("no port")
        );
    }

    #[test]
    fn unix_socket_matches_advertised_leader() {
        let tcp = Address::parse("h:1").unwrap();
        let known = Address::unix("/run/node.sock", Some(tcp.clone()));
        assert!(known.is_named(&tcp));
        assert!(!Address::unix("/run/node.sock", None).is_named(&tcp));
    }
}
