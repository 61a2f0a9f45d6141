//! The verified certificate of the peer.

use std::fmt;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use crate::certificate::Facts;
use crate::credential::Rights;
use crate::names::Holder;

/// The verified certificate of the peer.
#[derive(Clone, PartialEq, Eq)]
pub struct Peer {
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

impl Peer {
    pub(crate) const fn new(chain: Vec<CertificateDer<'static>>) -> Self {
        Self { chain }
    }

    /// Returns true if the certificate contains this host: a DNS name, or an IP address without
    /// brackets.
    pub fn covers(&self, host: &str) -> bool {
        let Ok(name) = ServerName::try_from(host) else {
            return false;
        };
        self.chain.first().is_some_and(|leaf| covers(leaf, &name))
    }

    /// The rights of a limited credential; `None` for any other certificate.
    #[doc(hidden)]
    pub fn rights(&self) -> Option<Rights> {
        Rights::of(self.chain.first()?)
    }

    /// What a revoked name is compared with.
    #[doc(hidden)]
    pub fn holder(&self) -> Holder {
        Holder {
            facts: self.facts(),
            is_credential: self.rights().is_some(),
        }
    }

    /// The fields of the certificate.
    pub fn facts(&self) -> Facts {
        self.chain
            .first()
            .map_or_else(Facts::default, |leaf| Facts::read(leaf))
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peer").field(&self.facts().subject).finish()
    }
}

/// Returns true if the certificate contains `name`.
pub(crate) fn covers(der: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(der)
        .and_then(|parsed| verify_server_name(&parsed, name))
        .is_ok()
}
