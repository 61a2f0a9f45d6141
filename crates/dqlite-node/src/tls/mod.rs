//! TLS of a node: certificates, permissions.
//!
//! ```text
//!  clients, peers ──TLS──► server:  every certificate that tls_ca has signed
//!                             SQL: all · administration: tls_admin · raft: covers the address
//!                          a limited credential: only its rights
//! ```
//!
//! [`Security`] contains everything that callers need to connect or listen.

mod reload;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_control::status::Certificates;
use dqlite_tls::{Files, MinVersion, Peer, Secret, SecretSource, Tls, TlsError};
use tokio::net::lookup_host;
use tokio::time::timeout;

pub(crate) use self::reload::{CertificateReloader, reload};
use crate::config::address;
use crate::config::name_patterns::AdminNames;
use crate::config::{NodeConfig, TlsVersion};
use crate::error::HostError;
use crate::time::unix_ms;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The certificates of a node and the permissions of others. Without TLS there are no certificates,
/// and every client on a trusted machine may do everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    active: Option<Arc<ActiveTls>>,
    /// True if other machines can reach a node without TLS.
    is_exposed: bool,
    /// The addresses by which other nodes recognise this one. With TLS they need none.
    sources: Arc<[IpAddr]>,
}

#[derive(Debug)]
struct ActiveTls {
    tls: Tls,
    admins: AdminNames,
    /// The certificates that are made from a secret never expire.
    is_from_secret: bool,
    /// When the current certificates were read, in milliseconds since 1970.
    loaded_ms: AtomicU64,
}

impl Security {
    /// Loads the configured files or secret and checks that they suit this node.
    pub(crate) fn load(config: &NodeConfig) -> Result<Self, HostError> {
        let loaded = load(config).map_err(|reason| HostError::Tls(reason.to_string()))?;
        let Some(tls) = loaded else {
            let host = address::host(&config.listen_address());
            return Ok(Self {
                active: None,
                is_exposed: !is_loopback(&host),
                sources: Arc::default(),
            });
        };
        let admins = AdminNames(config.tls_admin.clone());
        let own = tls.identity().own_as_peer();
        if own.is_some_and(|own| !admins.allow(&own)) {
            return Err(HostError::Tls(
                "tls_admin: no pattern fits the own certificate, so this node could not manage \
                 the others"
                    .to_owned(),
            ));
        }
        let active = Arc::new(ActiveTls {
            tls,
            admins,
            is_from_secret: config.secret.is_some() || config.secret_file.is_some(),
            loaded_ms: AtomicU64::new(unix_ms()),
        });
        Ok(Self {
            active: Some(active),
            is_exposed: false,
            sources: Arc::default(),
        })
    }

    /// Resolves the node's own address, from which its connections start. Behind NAT that belongs
    /// to another machine, and the address of the listener takes its place.
    pub(crate) async fn with_sources(mut self, config: &NodeConfig) -> Self {
        if !self.is_exposed {
            return self;
        }

        let mut places = vec![config.address.clone(), config.listen_address()];
        places.dedup();
        let mut sources = Vec::new();
        for place in places {
            let found = timeout(RESOLVE_TIMEOUT, lookup_host(place)).await;
            sources.extend(found.into_iter().flatten().flatten().map(|it| it.ip()));
        }
        self.sources = sources.into();
        self
    }

    /// The addresses from which connections to other nodes should start.
    pub(crate) fn sources(&self) -> &[IpAddr] {
        &self.sources
    }

    /// Returns true if other machines can reach the port, and it has no TLS.
    pub(crate) fn is_exposed(&self) -> bool {
        self.is_exposed
    }

    /// The certificates; `None` without TLS.
    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.active.as_ref().map(|own| &own.tls)
    }

    /// Returns true if a client with this certificate may change members and roles and take dumps.
    pub(crate) fn may_administrate(&self, peer: Option<&Peer>) -> bool {
        match (peer, &self.active) {
            (Some(peer), Some(own)) => own.admins.allow(peer),
            // Without TLS, and on the Unix socket, clients have no certificate.
            _ => true,
        }
    }

    /// Checks that a certificate allows its owner to be the node at this address.
    pub(crate) fn may_be(&self, peer: Option<&Peer>, address: &str) -> Result<(), String> {
        let (Some(peer), Some(own)) = (peer, &self.active) else {
            return Ok(());
        };
        let identity = own.tls.identity();
        // All nodes may share one certificate; then its names tell nothing.
        if identity.own_as_peer().as_ref() == Some(peer) {
            return Ok(());
        }
        let shared = identity.server_name();
        if peer.covers(&address::host(address)) || shared.is_some_and(|name| peer.covers(name)) {
            return Ok(());
        }
        let names = peer.facts().names_text();
        Err(format!("its certificate is for {names}"))
    }

    /// The current certificates for the status document; `None` without TLS.
    pub(crate) fn described(&self) -> Option<Certificates> {
        let own = self.active.as_ref()?;
        let identity = own.tls.identity();
        let facts = identity.own().cloned().unwrap_or_default();
        let ca = identity.signers().iter().map(|signer| signer.not_after);
        Some(Certificates {
            subject: facts.subject,
            names: facts.names,
            not_before: facts.not_before,
            not_after: facts.not_after,
            ca_not_after: ca.min(),
            from_secret: own.is_from_secret,
            loaded_ms: own.loaded_ms.load(Ordering::Relaxed),
        })
    }

    /// Reads the files again if they have changed, or always if `forced`. Returns true if new
    /// certificates are active.
    fn renew(&self, forced: bool) -> Result<bool, TlsError> {
        let Some(own) = &self.active else {
            return Ok(false);
        };
        let changed = own.tls.reload(forced)?;
        if changed {
            own.loaded_ms.store(unix_ms(), Ordering::Relaxed);
        }
        Ok(changed)
    }
}

/// Returns true if only this machine reaches a listener on this host.
pub(crate) fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.map_or(host == "localhost", |ip| ip.is_loopback())
}

pub(crate) const fn min_version(config: &NodeConfig) -> MinVersion {
    match config.tls_min_version {
        TlsVersion::Tls12 => MinVersion::Tls12,
        TlsVersion::Tls13 => MinVersion::Tls13,
    }
}

fn load(config: &NodeConfig) -> Result<Option<Tls>, TlsError> {
    let host = address::host(&config.address);
    let file = config.secret_file.clone().map(SecretSource::File);
    let given = config.secret.as_deref().map(Secret::parse).transpose()?;
    match given.map(SecretSource::Given).or(file) {
        Some(secret) => Tls::for_node_from_secret(secret, &host).map(Some),
        None => files(config)
            .map(|files| Tls::for_node(files, &host))
            .transpose(),
    }
}

fn files(config: &NodeConfig) -> Option<Files> {
    let (cert, key) = (config.tls_cert.clone()?, config.tls_key.clone()?);
    let files = Files::new(config.tls_ca.clone()?).with_identity(cert, key);
    let files = files.with_min_version(min_version(config));
    Some(match &config.tls_server_name {
        Some(name) => files.with_server_name(name),
        None => files,
    })
}
