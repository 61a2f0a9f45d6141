//! A loaded set of certificates and keys. It is checked once and never changes.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
#[cfg(feature = "tokio")]
use rustls::server::NoServerSessionStorage;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, Error as Tls, InconsistentKeys, NamedGroup, RootCertStore,
    SupportedProtocolVersion, version,
};

use crate::certificate::Facts;
#[cfg(feature = "tokio")]
use crate::client_verifier::{ClientVerifier, NodePort, Revocations};
use crate::credential::Rights;
use crate::peer_certificate::covers;
use crate::verifier::{
    RecordedReason, RecordingVerifier, TrustSource, TrustedCertificates, describe,
};
use crate::{Files, MinVersion, Source, TlsError, secret};

type Versions<const N: usize> = [&'static SupportedProtocolVersion; N];
static MODERN: Versions<1> = [&version::TLS13];
static ALSO_OLD: Versions<2> = [&version::TLS13, &version::TLS12];

/// Loaded and checked certificates and keys.
pub struct Identity {
    ca: TrustSource,
    signers: Vec<Facts>,
    trusted: Arc<TrustedCertificates>,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    #[cfg(feature = "tokio")]
    optional_client_verifier: Arc<dyn ClientCertVerifier>,
    #[cfg(feature = "tokio")]
    roots: Arc<RootCertStore>,
    own: Option<Own>,
    server_name: Option<String>,
    versions: &'static [&'static SupportedProtocolVersion],
}

/// Whether a server accepts clients that show no certificate. One that is shown is always checked.
#[cfg(feature = "tokio")]
#[derive(Debug)]
pub(crate) enum ClientCertificate {
    Required,
    Optional,
    /// The port of a node requires a certificate or a limited credential that is not revoked.
    OfNode(Arc<dyn Revocations>),
}

struct Own {
    file: String,
    key: Arc<CertifiedKey>,
    facts: Facts,
}

impl Identity {
    /// Reads the files. Checks that the certificates can be parsed, that the key matches, and that
    /// the own certificate is within its validity period.
    pub fn load(files: &Files) -> Result<Self, TlsError> {
        let ca = files.ca.to_string();
        let signers = certificates(&files.ca)?;
        let mut roots = RootCertStore::empty();
        for signer in &signers {
            roots
                .add(signer.clone())
                .map_err(|error| TlsError::new(format!("{ca}: not a CA certificate: {error}")))?;
        }
        let roots = Arc::new(roots);

        let wrong = |error: &dyn fmt::Display| TlsError::new(format!("{ca}: {error}"));
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider())
                .build()
                .map_err(|error| wrong(&error))?;
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let client_verifier = clients.clone().build().map_err(|error| wrong(&error))?;

        let own = own(files)?;
        let is_derived = |own: &Own| secret::is_derived(&own.facts.issuer);
        Ok(Self {
            #[cfg(feature = "tokio")]
            optional_client_verifier: (clients.allow_unauthenticated().build())
                .map_err(|error| wrong(&error))?,
            #[cfg(feature = "tokio")]
            roots,
            ca: if own.as_ref().is_some_and(is_derived) {
                TrustSource::Secret
            } else {
                TrustSource::File(ca.into())
            },
            signers: signers.iter().map(|der| Facts::read(der)).collect(),
            trusted: Arc::new(TrustedCertificates {
                trusted: signers,
                own: own.as_ref().map(|own| own.chain().0.clone()),
            }),
            server_verifier,
            client_verifier,
            own,
            server_name: files.server_name.clone(),
            versions: match files.min_version {
                MinVersion::Tls12 => &ALSO_OLD,
                MinVersion::Tls13 => &MODERN,
            },
        })
    }

    /// Additional checks for a node: its certificate must be trusted by the other nodes, be valid
    /// for clients and servers, and contain the node's own `host`.
    pub fn check_node(&self, host: &str) -> Result<(), TlsError> {
        let Some(own) = &self.own else {
            return Err(TlsError::new("a node needs a certificate and its key"));
        };
        let wrong = |text: String| TlsError::new(format!("{}: {text}", own.file));
        let (leaf, between) = own.chain();
        if Rights::of(leaf).is_some() {
            let text = "a node needs the secret of its cluster, not a limited credential";
            return Err(TlsError::new(text));
        }

        let now = UnixTime::now();
        let dialled = self.name(host)?;
        if self.trusted.accept(leaf, Some(&dialled)) {
            return Ok(());
        }

        let as_client = self
            .client_verifier
            .verify_client_cert(leaf, between, now)
            .map(drop);
        let as_server = || {
            use rustls::client::danger::ServerCertVerifier as _;
            self.server_verifier
                .verify_server_cert(leaf, between, &dialled, &[], now)
                .map(drop)
        };

        as_client.and_then(|()| as_server()).map_err(|error| {
            let Tls::InvalidCertificate(reason) = &error else {
                return wrong(error.to_string());
            };
            let text = describe(leaf, reason, &self.ca);
            wrong(if own.covers(&dialled) {
                text
            } else {
                format!("{text}; the others dial {}", dialled.to_str())
            })
        })
    }

    /// The own certificate.
    pub fn own(&self) -> Option<&Facts> {
        self.own.as_ref().map(|own| &own.facts)
    }

    /// The own certificate as peers see it.
    pub fn own_as_peer(&self) -> Option<super::Peer> {
        let own = self.own.as_ref()?;
        Some(super::Peer::new(own.key.cert.clone()))
    }

    /// The trusted CA certificates.
    pub fn signers(&self) -> &[Facts] {
        &self.signers
    }

    /// The name that server certificates must contain, if it is not the host of the address.
    pub fn server_name(&self) -> Option<&str> {
        self.server_name.as_deref()
    }

    /// Returns true if the certificates were made from a secret.
    #[cfg(feature = "tokio")]
    pub(crate) fn has_secret(&self) -> bool {
        self.ca == TrustSource::Secret
    }

    /// The expected certificate name of a server with this host.
    pub(crate) fn name(&self, host: &str) -> Result<ServerName<'static>, TlsError> {
        let name = self.server_name.as_deref().unwrap_or(host);
        ServerName::try_from(name.to_owned())
            .map_err(|_| TlsError::new(format!("{name:?} cannot be the name in a certificate")))
    }

    /// The configuration for connecting, and the place where the verifier stores its reason.
    pub(crate) fn client(&self) -> Result<(Arc<ClientConfig>, RecordedReason), TlsError> {
        let seen = RecordedReason::default();
        let witness = RecordingVerifier {
            verifier: Arc::clone(&self.server_verifier),
            ca: self.ca.clone(),
            trusted: Arc::clone(&self.trusted),
            seen: Arc::clone(&seen),
        };

        // Our nodes choose P-384 whenever a client offers it, and ring needs milliseconds for that
        // group at both ends. Other servers have no secret, and may know no other group.
        let mut provider = provider();
        if self.ca == TrustSource::Secret {
            let groups = &mut Arc::make_mut(&mut provider).kx_groups;
            groups.retain(|group| group.name() != NamedGroup::secp384r1);
        }

        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(self.versions)
            .map_err(|error| TlsError::of(&error, None))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(witness));
        let mut config = match &self.own {
            Some(own) => builder.with_client_cert_resolver(own.resolver()),
            None => builder.with_no_client_auth(),
        };
        // A resumed session would skip the check against the current certificates.
        config.resumption = Resumption::disabled();
        Ok((Arc::new(config), seen))
    }

    /// The configuration for accepting, and the place where the verifier stores its reason.
    #[cfg(feature = "tokio")]
    pub(crate) fn server(
        &self,
        certificate: ClientCertificate,
    ) -> Result<(Arc<rustls::ServerConfig>, RecordedReason), TlsError> {
        let Some(own) = &self.own else {
            return Err(TlsError::new("a server needs a certificate and its key"));
        };
        let witness = self.client_verifier(certificate);
        let seen = Arc::clone(&witness.seen);
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(self.versions)
            .map_err(|error| TlsError::of(&error, None))?
            .with_client_cert_verifier(Arc::new(witness))
            .with_cert_resolver(own.resolver());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok((Arc::new(config), seen))
    }

    /// Fails if the port of a node would now refuse this client.
    #[cfg(feature = "tokio")]
    #[doc(hidden)]
    pub fn verify_client(
        &self,
        client: &super::Peer,
        revoked: Arc<dyn Revocations>,
    ) -> Result<(), TlsError> {
        let verifier = self.client_verifier(ClientCertificate::OfNode(revoked));
        let verified = match client.chain.split_first() {
            Some((leaf, between)) => verifier.verify_client_cert(leaf, between, UnixTime::now()),
            None => Err(Tls::NoCertificatesPresented),
        };
        let explain = |error| TlsError::of(&error, verifier.seen.get());
        verified.map(drop).map_err(explain)
    }

    /// Checks a limited credential that has arrived as text, without a handshake.
    #[cfg(feature = "tokio")]
    #[doc(hidden)]
    pub fn verify_token(
        &self,
        token: &str,
        revoked: Arc<dyn Revocations>,
    ) -> Result<(super::Peer, Rights), TlsError> {
        let Some(credential) = super::credential::Credential::parse(token)? else {
            return Err(TlsError::new(
                "it must be a limited credential; `dqlite secret issue` makes one",
            ));
        };

        // A certificate alone proves nothing, because it is public.
        let (certificate, key, rights) = credential.into_parts();
        let unfit = |_| TlsError::new("the key of the credential does not match its certificate");
        let key = PrivateKeyDer::Pkcs8(key.into());
        let key = provider().key_provider.load_private_key(key);
        let certified = CertifiedKey::new(vec![certificate.into()], key.map_err(unfit)?);
        certified.keys_match().map_err(unfit)?;

        let peer = super::Peer::new(certified.cert);
        self.verify_client(&peer, revoked)?;
        Ok((peer, rights))
    }

    #[cfg(feature = "tokio")]
    fn client_verifier(&self, certificate: ClientCertificate) -> RecordingVerifier<ClientVerifier> {
        let (ordinary, revoked) = match certificate {
            ClientCertificate::Required => (&self.client_verifier, None),
            ClientCertificate::Optional => (&self.optional_client_verifier, None),
            ClientCertificate::OfNode(revoked) => (&self.client_verifier, Some(revoked)),
        };
        let port = revoked.map(|revoked| NodePort {
            roots: Arc::clone(&self.roots),
            algorithms: provider().signature_verification_algorithms,
            revoked,
        });

        RecordingVerifier {
            verifier: ClientVerifier {
                ordinary: Arc::clone(ordinary),
                port,
            },
            ca: self.ca.clone(),
            trusted: Arc::clone(&self.trusted),
            seen: RecordedReason::default(),
        }
    }
}

impl Own {
    fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(CertifiedKey::clone(&self.key)))
    }

    fn chain(&self) -> (&CertificateDer<'static>, &[CertificateDer<'static>]) {
        // `load` rejects an empty chain.
        (&self.key.cert[0], &self.key.cert[1..])
    }

    fn covers(&self, name: &ServerName<'_>) -> bool {
        covers(self.chain().0, name)
    }
}

/// An explicit provider. The process default panics if two providers are linked.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc is a large C library for all users"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(rustls::crypto::ring::default_provider())))
}

fn certificates(source: &Source) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = source.read()?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError::new(format!(
            "{source}: holds no certificate in PEM"
        ))),
        Err(error) => Err(TlsError::new(format!("{source}: {error}"))),
    }
}

fn own(files: &Files) -> Result<Option<Own>, TlsError> {
    let (cert, key) = match (&files.cert, &files.key) {
        (None, None) => return Ok(None),
        (Some(cert), Some(key)) => (cert, key),
        (Some(_), None) => return Err(TlsError::new("a certificate is given without its key")),
        (None, Some(_)) => return Err(TlsError::new("a key is given without its certificate")),
    };

    let chain = certificates(cert)?;
    let facts = Facts::read(&chain[0]);
    let certified = CertifiedKey::new(chain, signing_key(key)?);
    match certified.keys_match() {
        // Keys that cannot be compared fail in the first handshake.
        Ok(()) | Err(Tls::InconsistentKeys(InconsistentKeys::Unknown)) => {}
        Err(_) => {
            return Err(TlsError::new(format!(
                "{key}: does not match the certificate in {cert}"
            )));
        }
    }
    if let Some(dates) = facts.dates_text(SystemTime::now()) {
        return Err(TlsError::new(format!("{cert}: certificate {dates}")));
    }

    Ok(Some(Own {
        file: cert.to_string(),
        key: Arc::new(certified),
        facts,
    }))
}

fn signing_key(source: &Source) -> Result<Arc<dyn rustls::sign::SigningKey>, TlsError> {
    let text = source.read()?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|_| {
        let locked = text.windows(9).any(|window| window == b"ENCRYPTED");
        TlsError::new(if locked {
            format!("{source}: the key is encrypted; give one without a passphrase")
        } else {
            format!("{source}: holds no private key in PEM")
        })
    })?;
    provider()
        .key_provider
        .load_private_key(key)
        .map_err(|error| TlsError::new(format!("{source}: {error}")))
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("ca", &self.ca)
            .field("own", &self.own())
            .finish_non_exhaustive()
    }
}
