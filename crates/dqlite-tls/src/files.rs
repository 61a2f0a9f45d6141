//! Sources of certificates and keys.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dqlite_proto::internal::bounded::Limit;

use crate::TlsError;
use crate::platform;

/// The files in which Linux distributions and macOS store public CA certificates.
const SYSTEM_CA: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// PEM data: a file, or its content.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// A file. It is read when needed, and again when it has changed.
    Path(PathBuf),
    /// The content.
    Pem(Vec<u8>),
}

/// The minimum TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2, for old peers only.
    Tls12,
    /// TLS 1.3, the default.
    #[default]
    Tls13,
}

/// Certificates, keys and names for TLS.
///
/// ```
/// use dqlite_tls::{Files, MinVersion};
///
/// let files = Files::new("/etc/dqlite/ca.pem")
///     .with_identity("/etc/dqlite/app.pem", "/etc/dqlite/app.key");
/// assert_eq!(files.min_version, MinVersion::Tls13);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The trusted CA certificates. Two can be given while a CA is being replaced.
    pub ca: Source,
    /// The own certificate, followed by intermediate certificates.
    pub cert: Option<Source>,
    /// The private key of the own certificate.
    pub key: Option<Source>,
    /// The name that server certificates must contain. The default is the host of the address.
    pub server_name: Option<String>,
    /// The minimum TLS version.
    pub min_version: MinVersion,
}

/// Inode, size and modification time of each file, to detect changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp(Vec<Option<(u64, u64, Option<SystemTime>)>>);

impl Files {
    /// Trusts the certificates in `ca`, without an own certificate.
    pub fn new(ca: impl Into<Source>) -> Self {
        Self {
            ca: ca.into(),
            cert: None,
            key: None,
            server_name: None,
            min_version: MinVersion::default(),
        }
    }

    /// Trusts the CA certificates of the system: those in `SSL_CERT_FILE`, else those of the
    /// distribution.
    pub fn system() -> Result<Self, TlsError> {
        let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
        let known = SYSTEM_CA.iter().map(PathBuf::from);
        let found = named.or_else(|| known.into_iter().find(|path| path.exists()));
        found
            .map(Self::new)
            .ok_or_else(|| TlsError::new("the system's CA certificates were not found; set ca"))
    }

    /// Sets the own certificate and its key.
    #[must_use]
    pub fn with_identity(mut self, cert: impl Into<Source>, key: impl Into<Source>) -> Self {
        self.cert = Some(cert.into());
        self.key = Some(key.into());
        self
    }

    /// Sets the name that all server certificates must contain.
    #[must_use]
    pub fn with_server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Sets the minimum TLS version.
    #[must_use]
    pub const fn with_min_version(mut self, version: MinVersion) -> Self {
        self.min_version = version;
        self
    }

    pub(crate) fn stamp(&self) -> Stamp {
        let sources = [Some(&self.ca), self.cert.as_ref(), self.key.as_ref()];
        let stamp = |source: &Source| match source {
            Source::Path(path) => fs::metadata(path)
                .ok()
                .map(|file| (platform::file_id(&file), file.len(), file.modified().ok())),
            Source::Pem(_) => None,
        };
        Stamp(sources.into_iter().flatten().map(stamp).collect())
    }
}

impl Source {
    /// Reads the data.
    pub(crate) fn read(&self) -> Result<Vec<u8>, TlsError> {
        match self {
            Self::Path(path) => File::open(path)
                .and_then(|file| Limit::CERTIFICATES.read(file))
                .map_err(|error| TlsError::file(path, &error)),
            Self::Pem(text) => Ok(text.clone()),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::Pem(_) => f.write_str("the given PEM data"),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

impl From<&str> for Source {
    fn from(path: &str) -> Self {
        Self::Path(path.into())
    }
}

impl From<String> for Source {
    fn from(path: String) -> Self {
        Self::Path(path.into())
    }
}

impl From<&Path> for Source {
    fn from(path: &Path) -> Self {
        Self::Path(path.to_owned())
    }
}

impl From<PathBuf> for Source {
    fn from(path: PathBuf) -> Self {
        Self::Path(path)
    }
}
