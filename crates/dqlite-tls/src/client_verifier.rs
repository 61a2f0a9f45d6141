//! Verifies the certificate of a client.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::Facts;
use crate::credential::{Rights, USAGE_DER};
use crate::names::Holder;
use crate::verifier::RecordingVerifier;

/// The certificates that a node refuses although they are valid.
pub trait Revocations: fmt::Debug + Send + Sync {
    /// Returns true if this certificate is revoked.
    fn contains(&self, holder: &Holder) -> bool;
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) ordinary: Arc<dyn ClientCertVerifier>,
    pub(crate) port: Option<NodePort>,
}

/// Only the port of a node accepts limited credentials, because only it enforces their rights.
#[derive(Debug)]
pub(crate) struct NodePort {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) algorithms: rustls::crypto::WebPkiSupportedAlgorithms,
    pub(crate) revoked: Arc<dyn Revocations>,
}

impl NodePort {
    fn verify_credential(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let (algorithms, roots) = (self.algorithms.all, &self.roots.roots);
        let usage = webpki::KeyUsage::required(USAGE_DER);
        let verified = webpki::EndEntityCert::try_from(certificate).and_then(|it| {
            let path = it.verify_for_usage(algorithms, roots, &[], now, usage, None, None);
            path.map(|_| ClientCertVerified::assertion())
        });
        verified.map_err(|error| {
            Error::from(match error {
                webpki::Error::CertExpired { .. } => CertificateError::Expired,
                webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
                webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
                _ => CertificateError::BadSignature,
            })
        })
    }
}

impl ClientCertVerifier for RecordingVerifier<ClientVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.verifier.ordinary.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.ordinary.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let ClientVerifier { ordinary, port } = &self.verifier;
        let verified = match port {
            Some(port) if port.revoked.contains(&holder(end_entity)) => {
                Err(CertificateError::Revoked.into())
            }
            Some(port) if Rights::of(end_entity).is_some() => {
                port.verify_credential(end_entity, now)
            }
            _ => ordinary
                .verify_client_cert(end_entity, intermediates, now)
                .or_else(|error| {
                    let is_trusted = self.trusted.accept(end_entity, None);
                    is_trusted.then(ClientCertVerified::assertion).ok_or(error)
                }),
        };
        verified.inspect_err(|error| self.record(end_entity, error, None))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .ordinary
            .verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .ordinary
            .verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.ordinary.supported_verify_schemes()
    }
}

fn holder(der: &[u8]) -> Holder {
    Holder {
        facts: Facts::read(der),
        is_credential: Rights::of(der).is_some(),
    }
}
