//! TLS errors with messages that name the failed check.

use std::fmt;
use std::io;
use std::path::Path;

use dqlite_proto::internal::io_error;
use rustls::{AlertDescription, CertificateError, Error as Tls, PeerIncompatible};

/// An unusable certificate file, or a failed handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError {
    text: String,
    /// True for connection failures, which a later attempt may not have.
    passing: bool,
}

impl TlsError {
    /// Creates an error with this message.
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            passing: false,
        }
    }

    /// The peer closed the connection without a reason.
    pub(crate) fn closed() -> Self {
        let text = "peer closed the connection during the TLS handshake; it may speak none";
        Self {
            text: text.to_owned(),
            passing: true,
        }
    }

    /// The connection failed.
    #[cfg(feature = "tokio")]
    pub(crate) fn network(error: &io::Error) -> Self {
        Self {
            text: io_error::reason(error),
            passing: true,
        }
    }

    /// Returns true if no certificate or version is known to be wrong: the connection failed.
    pub const fn is_passing(&self) -> bool {
        self.passing
    }

    pub(crate) fn file(path: &Path, error: &io::Error) -> Self {
        Self::new(format!("{}: {}", path.display(), io_error::reason(error)))
    }

    /// Converts an error of the TLS library. `seen` is the problem that the verifier found in the
    /// peer's certificate.
    pub(crate) fn of(error: &Tls, seen: Option<&String>) -> Self {
        let text = match error {
            Tls::InvalidCertificate(reason) => seen.cloned().unwrap_or_else(|| certificate(reason)),
            Tls::AlertReceived(alert) => by_peer(*alert),
            Tls::NoCertificatesPresented => "the peer shows no certificate".to_owned(),
            Tls::PeerIncompatible(reason) => incompatible(reason),
            other => other.to_string(),
        };
        Self::new(text)
    }

    /// Wraps the error for an I/O function.
    pub(crate) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }

    /// Extracts a TLS error from an I/O error.
    #[doc(hidden)]
    pub fn within(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        if let Some(own) = inner.downcast_ref::<Self>() {
            return Some(own.clone());
        }
        let error = inner.downcast_ref::<Tls>()?;
        Some(Self::of(error, None))
    }
}

/// Describes a rejected certificate.
pub(crate) fn certificate(reason: &CertificateError) -> String {
    match reason {
        CertificateError::UnknownIssuer => "certificate is signed by an unknown CA".to_owned(),
        CertificateError::BadSignature => "certificate carries a wrong signature".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate is not made for this purpose; it needs serverAuth and clientAuth"
                .to_owned()
        }
        other => format!("certificate is refused: {other}"),
    }
}

/// Describes an alert from the peer.
fn by_peer(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CertificateRequired => "peer wants a client certificate",
        AlertDescription::CertificateExpired => "peer says that our certificate has expired",
        AlertDescription::CertificateRevoked => "peer says that our certificate is revoked",
        AlertDescription::UnknownCA => "peer does not trust the CA that signed our certificate",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => "peer refuses our certificate",
        AlertDescription::UnsupportedCertificate => "peer refuses our certificate for this purpose",
        AlertDescription::NoApplicationProtocol => {
            "peer has no secret and no certificate: it speaks no TLS here; give it the cluster's \
             secret, or use dqlite:// without one"
        }
        AlertDescription::DecryptError => {
            "peer refuses our signature: it has another secret, or another CA of the same name"
        }
        AlertDescription::ProtocolVersion => "peer wants another version of TLS",
        other => return format!("peer ends the handshake: {other:?}"),
    };
    text.to_owned()
}

fn incompatible(reason: &PeerIncompatible) -> String {
    match reason {
        PeerIncompatible::Tls12NotOffered
        | PeerIncompatible::Tls12NotOfferedOrEnabled
        | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig
        | PeerIncompatible::SupportedVersionsExtensionRequired => {
            "TLS 1.2 offered, 1.3 required".to_owned()
        }
        other => format!("no common TLS settings with the peer: {other:?}"),
    }
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for TlsError {}
