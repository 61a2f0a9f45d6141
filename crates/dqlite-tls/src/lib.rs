//! TLS: certificates, and encrypted connections with and without tokio.
//!
//! This is an internal crate. Programs use it as the module `tls` of the client, to configure their
//! connections. The rest may change in any version.
//!
//! ```text
//!   Files ──load──► Identity ──► handshake with a verifier that records its reason
//!   (paths, PEM)    (checked)         │
//!        ▲              ▲             ├─► Channel: non-blocking sockets
//!        └──── Tls ─────┘             └─► stream: tokio, for clients and servers
//!     reads changed files again
//! ```
//!
//! The minimum version is TLS 1.3, or 1.2 if configured. The name in a server's certificate must
//! match the host of its address, or one `server_name` for all. The port of a node always requires
//! a client certificate. TLS sessions are not resumed, so every connection is checked against the
//! current certificates. Unix sockets use no TLS; file permissions protect them.
//!
//! Instead of files, all processes of a cluster can share one [`Secret`].
//!
//! A client's handshake ends before the server has checked its certificate. A rejection therefore
//! arrives in reply to the first request. It is still reported as a TLS error.

#![forbid(unsafe_code)]

mod certificate;
#[cfg(feature = "tokio")]
mod client_verifier;
mod credential;
mod error;
mod expiry;
mod files;
mod identity;
mod names;
mod nonblocking;
mod peer_certificate;
mod platform;
mod secret;
#[cfg(feature = "tokio")]
mod stream;
mod url_options;
mod verifier;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use certificate::Facts;
pub use error::TlsError;
pub use files::{Files, MinVersion, Source};
pub use identity::Identity;
pub use peer_certificate::Peer;
pub use secret::{Secret, SecretSource};

use files::Stamp;
use url_options::Options;

/// What the other crates of this project use beyond the manual. It can change in any version.
#[doc(hidden)]
pub mod internal {
    #[cfg(feature = "tokio")]
    pub use crate::client_verifier::Revocations;
    pub use crate::credential::{NewCredential, Rights};
    pub use crate::names::Holder;
    pub use crate::nonblocking::Channel;
    pub use crate::url_options::{Options, SecretOptions};

    /// Encrypted connections with tokio, for clients and servers.
    #[cfg(feature = "tokio")]
    pub mod stream {
        pub use crate::stream::*;
    }
}

/// The interval in which a client checks its files for changes.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Certificate files and their loaded content. Clones share them.
///
/// ```no_run
/// use dqlite_client::Config;
/// use dqlite_client::tls::{Files, Tls};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let files = Files::new("ca.pem").with_identity("app.pem", "app.key");
/// let config = Config::parse("h1:9001,h2:9001/app")?.with_tls(Tls::load(files)?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    /// With a secret, the certificates that were made from it at first.
    files: Files,
    secret: Option<SecretSource>,
    /// The host of a node, which its certificate must contain.
    node: Option<String>,
    state: Mutex<State>,
}

struct State {
    identity: Arc<Identity>,
    /// The state of the files at the last load, successful or not.
    stamp: Stamp,
    looked: Instant,
}

impl Tls {
    /// For a client. Reads the files now, and again for a new connection if they have changed. If
    /// the changed files cannot be used, the loaded ones stay in use.
    pub fn load(files: Files) -> Result<Self, TlsError> {
        Self::new(files, None, None)
    }

    /// For a client of a cluster that uses a secret. A file is read again like certificate files.
    pub fn from_secret(secret: SecretSource) -> Result<Self, TlsError> {
        Self::new(secret.read()?.files()?, Some(secret), None)
    }

    /// For a client, from `DQLITE_TLS_CA`, `_CERT`, `_KEY` and `_NAME`. Without a CA the system's
    /// CA certificates are trusted.
    pub fn from_environment() -> Result<Self, TlsError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Options::default().or_environment(variable).load()
    }

    /// For a node at `host`. Reads the files now, and again only in [`reload`](Self::reload).
    /// Returns an error if the certificates are not usable for a node.
    pub fn for_node(files: Files, host: &str) -> Result<Self, TlsError> {
        Self::new(files, None, Some(host.to_owned()))
    }

    /// For a node at `host` of a cluster that uses a secret. A file is read again only in
    /// [`reload`](Self::reload).
    pub fn for_node_from_secret(secret: SecretSource, host: &str) -> Result<Self, TlsError> {
        let files = secret.read()?.files()?;
        Self::new(files, Some(secret), Some(host.to_owned()))
    }

    fn new(
        files: Files,
        secret: Option<SecretSource>,
        node: Option<String>,
    ) -> Result<Self, TlsError> {
        let stamp = stamp(&files, secret.as_ref());
        let identity = Arc::new(read(&files, node.as_deref())?);
        let state = Mutex::new(State {
            identity,
            stamp,
            looked: Instant::now(),
        });
        Ok(Self(Arc::new(Shared {
            files,
            secret,
            node,
            state,
        })))
    }

    /// The certificates in use. A client logs a warning once a day if its own expires soon.
    pub fn identity(&self) -> Arc<Identity> {
        if let Some(warning) = self.expiry_warning() {
            tracing::warn!(target: "dqlite", "{warning}");
        }
        self.current_identity()
    }

    /// Takes the warning that the next connection would log. A node has warnings of its own.
    #[doc(hidden)]
    pub fn expiry_warning(&self) -> Option<String> {
        if self.0.node.is_some() {
            return None;
        }
        expiry::due_warning(self.current_identity().own()?)
    }

    fn current_identity(&self) -> Arc<Identity> {
        if self.0.node.is_none()
            && self.state().looked.elapsed() >= LOOK_EVERY
            && let Err(error) = self.reload(false)
        {
            tracing::warn!(target: "dqlite", %error, "changed TLS files are not used");
        }
        Arc::clone(&self.state().identity)
    }

    /// Reads the files again if they have changed, or always if `forced` is true. Returns true if
    /// the certificates were replaced. After an error the previous ones stay in use; each change
    /// reports its error once.
    pub fn reload(&self, forced: bool) -> Result<bool, TlsError> {
        let stamp = stamp(&self.0.files, self.0.secret.as_ref());
        {
            let mut state = self.state();
            state.looked = Instant::now();
            if !forced && state.stamp == stamp {
                return Ok(false);
            }
            state.stamp = stamp;
        }
        let node = self.0.node.as_deref();
        let identity = match &self.0.secret {
            Some(secret) => read(&secret.read()?.files()?, node)?,
            None => read(&self.0.files, node)?,
        };
        self.state().identity = Arc::new(identity);
        Ok(true)
    }

    /// The configured files, or the certificates that were made from the secret.
    pub fn files(&self) -> &Files {
        &self.0.files
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn stamp(files: &Files, secret: Option<&SecretSource>) -> Stamp {
    match secret {
        Some(SecretSource::File(path)) => Files::new(path.clone()).stamp(),
        _ => files.stamp(),
    }
}

fn read(files: &Files, node: Option<&str>) -> Result<Identity, TlsError> {
    let identity = Identity::load(files)?;
    if let Some(host) = node {
        identity.check_node(host)?;
    }
    Ok(identity)
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tls").field(&self.0.files).finish()
    }
}

#[cfg(test)]
mod tests;
