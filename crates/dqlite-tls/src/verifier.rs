//! Certificate verifiers that record why they rejected a certificate.
//!
//! The errors of the TLS library pass unchanged, because they decide which alert the peer receives.
//! They do not contain the certificate, so the reason is recorded here. Each handshake has its own
//! verifier.

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate::Facts;
use crate::peer_certificate::covers;
use crate::{error, secret};

/// The problem found in the peer's certificate.
pub(crate) type RecordedReason = Arc<OnceLock<String>>;

/// Verifies the peer's certificate and records the reason of a rejection.
#[derive(Debug)]
pub(crate) struct RecordingVerifier<V> {
    pub(crate) verifier: V,
    pub(crate) ca: TrustSource,
    pub(crate) trusted: Arc<TrustedCertificates>,
    pub(crate) seen: RecordedReason,
}

/// Where the trusted CA certificates come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrustSource {
    Secret,
    File(Arc<str>),
}

/// Certificates that are trusted themselves, not only as issuers.
///
/// go-dqlite documents a set-up with one self-signed certificate for all nodes. It is a CA
/// certificate, which the TLS library does not accept from a peer.
#[derive(Debug)]
pub(crate) struct TrustedCertificates {
    /// The content of the CA file.
    pub(crate) trusted: Vec<CertificateDer<'static>>,
    pub(crate) own: Option<CertificateDer<'static>>,
}

impl TrustedCertificates {
    /// Returns true if the peer's certificate is itself in the CA file, within its dates, and valid
    /// for `name`. The name does not matter for the own certificate, because all nodes share it.
    pub(crate) fn accept(&self, peer: &CertificateDer<'_>, name: Option<&ServerName<'_>>) -> bool {
        self.trusted.iter().any(|trusted| trusted == peer)
            && Facts::read(peer).dates_text(SystemTime::now()).is_none()
            && (self.own.as_ref().is_some_and(|own| own == peer)
                || name.is_none_or(|name| covers(peer, name)))
    }
}

impl<V> RecordingVerifier<V> {
    pub(crate) fn record(&self, der: &[u8], error: &Error, dialled: Option<&ServerName<'_>>) {
        let Error::InvalidCertificate(reason) = error else {
            return;
        };
        let mut text = describe(der, reason, &self.ca);
        if let (true, Some(dialled)) = (is_about_names(reason), dialled) {
            let _ = write!(text, "; dialled {}", dialled.to_str());
        }
        // The first reason is kept. A handshake has only one verification.
        let _ = self.seen.set(text);
    }
}

/// Describes the problem of a certificate.
pub(crate) fn describe(der: &[u8], reason: &CertificateError, ca: &TrustSource) -> String {
    let facts = Facts::read(der);
    match reason {
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            // If its own dates are valid, an issuer has expired.
            facts.dates_text(SystemTime::now()).map_or_else(
                || {
                    format!(
                        "an issuer of certificate \"{}\" has expired",
                        facts.shown_name()
                    )
                },
                |dates| format!("certificate {dates}"),
            )
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            untrusted(&facts.issuer, reason, ca)
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("certificate is for {}", facts.names_text())
        }
        CertificateError::Revoked => format!("\"{}\" is revoked", facts.shown_name()),
        other => error::certificate(other),
    }
}

/// Describes a certificate that no trusted authority has signed.
fn untrusted(issuer: &str, reason: &CertificateError, ca: &TrustSource) -> String {
    match (ca, secret::is_derived(issuer)) {
        (TrustSource::Secret, true) => {
            "peer has another secret; all nodes and clients of a cluster need the same".to_owned()
        }
        (TrustSource::Secret, false) => {
            format!("peer has a certificate of \"{issuer}\", and this side a secret")
        }
        (TrustSource::File(ca), true) => {
            format!("peer has a secret, and this side has none: it trusts {ca}")
        }
        (TrustSource::File(ca), false) if *reason == CertificateError::UnknownIssuer => {
            format!("certificate is signed by \"{issuer}\", which is not in {ca}")
        }
        (TrustSource::File(ca), false) => format!(
            "certificate says it is signed by \"{issuer}\", but the one of that name in {ca} did \
             not"
        ),
    }
}

const fn is_about_names(reason: &CertificateError) -> bool {
    matches!(
        reason,
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
    )
}

impl ServerCertVerifier for RecordingVerifier<Arc<WebPkiServerVerifier>> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verifier
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            .or_else(|error| {
                let is_trusted = self.trusted.accept(end_entity, Some(server_name));
                is_trusted.then(ServerCertVerified::assertion).ok_or(error)
            })
            .inspect_err(|error| self.record(end_entity, error, Some(server_name)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
