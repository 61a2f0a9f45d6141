//! Limited credentials: client certificates that carry their rights, as one word of text.
//!
//! ```text
//! dqlite-credential-1.CA.CERTIFICATE.KEY.SERVER_NAME     each part in base64url
//! ```
//!
//! The certificate has a key usage of its own instead of `clientAuth`. So a server that cannot
//! enforce the rights refuses the certificate. The rights are URIs among its alternative names.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, SanType,
};
use x509_parser::prelude::{GeneralName, parse_x509_certificate};

use crate::{Facts, Files, Source, TlsError};

const PREFIX: &str = "dqlite-credential-1.";
/// The object identifier of the key usage, in the arc for identifiers that are made from a UUID.
const USAGE: [u64; 14] = [
    1, 2, 840, 113_556, 1, 8000, 2554, 12978, 41786, 13042, 16856, 45463, 13_776_140, 5_390_872,
];
/// The same in DER.
pub(crate) const USAGE_DER: &[u8] = &[
    42, 134, 72, 134, 247, 20, 1, 190, 64, 147, 122, 229, 50, 130, 198, 58, 229, 114, 129, 131, 88,
    130, 227, 23, 134, 200, 234, 12, 130, 201, 132, 24,
];
const READ: &str = "dqlite:read";
const WRITE: &str = "dqlite:write";
const ALL_DATABASES: &str = "dqlite:databases";
/// The name follows in base64url.
const DATABASE: &str = "dqlite:database:";
/// A credential is valid for this time before it was issued, because clocks differ.
const BACKDATING: Duration = Duration::from_hours(24);

/// What a limited credential may do. It never administers the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    /// `None` stands for all databases.
    pub databases: Option<Vec<String>>,
    /// False for a credential that only reads.
    pub may_write: bool,
}

/// The content of a new credential.
#[derive(Clone, Debug)]
pub struct NewCredential {
    /// The common name.
    pub name: String,
    /// What it may do.
    pub rights: Rights,
    /// How long it is valid.
    pub lifetime: Duration,
}

/// The parts of a credential. Certificates and key are in DER.
pub(crate) struct Credential {
    authority: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
    rights: Rights,
    /// Empty if the certificate of a node has the name of its host.
    server_name: String,
}

impl Rights {
    /// Returns true if the credential may use this database.
    pub fn covers(&self, database: &str) -> bool {
        (self.databases.as_ref()).is_none_or(|names| names.iter().any(|name| name == database))
    }

    /// Returns `None` for an ordinary certificate. A credential with a right that this version
    /// does not know has no rights.
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let usages = certificate.extended_key_usage().ok()??;
        let mut usages = usages.value.other.iter();
        usages.find(|usage| usage.as_bytes() == USAGE_DER)?;
        let names = certificate.subject_alternative_name().ok().flatten();
        let known = names.and_then(|names| Self::decode(&names.value.general_names));
        Some(known.unwrap_or(Self {
            databases: Some(Vec::new()),
            may_write: false,
        }))
    }

    fn decode(names: &[GeneralName<'_>]) -> Option<Self> {
        let (access, databases) = names.split_first()?;
        let may_write = match *access {
            GeneralName::URI(READ) => false,
            GeneralName::URI(WRITE) => true,
            _ => return None,
        };

        let database = |name: &GeneralName<'_>| match name {
            GeneralName::URI(uri) => String::from_utf8(decode(uri.strip_prefix(DATABASE)?)?).ok(),
            _ => None,
        };
        let databases = match databases {
            [GeneralName::URI(ALL_DATABASES)] => None,
            _ => Some(databases.iter().map(database).collect::<Option<_>>()?),
        };

        Some(Self {
            databases,
            may_write,
        })
    }

    fn encode(&self) -> Result<Vec<SanType>, rcgen::Error> {
        let mut uris = vec![if self.may_write { WRITE } else { READ }.to_owned()];
        match &self.databases {
            None => uris.push(ALL_DATABASES.to_owned()),
            Some(names) => uris.extend(names.iter().map(|it| DATABASE.to_owned() + &encode(it))),
        }
        let uris = uris.into_iter();
        uris.map(|uri| uri.try_into().map(SanType::URI)).collect()
    }
}

impl NewCredential {
    /// Returns the text of the credential. `authority` is the certificate of the issuer, in DER.
    pub fn sign(
        &self,
        (issuer, authority): (&Issuer<'_, KeyPair>, &[u8]),
        server_name: Option<&str>,
    ) -> Result<String, TlsError> {
        let failed = |error| TlsError::new(format!("issue the credential: {error}"));
        let (mut params, now) = (CertificateParams::default(), SystemTime::now());
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, &self.name);
        params.subject_alt_names = self.rights.encode().map_err(failed)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(USAGE.to_vec())];
        params.not_before = (now - BACKDATING).into();
        params.not_after = (now + self.lifetime).into();

        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(failed)?;
        let certificate = params.signed_by(&key, issuer).map_err(failed)?;

        let server_name = server_name.unwrap_or_default().as_bytes();
        let parts = [
            authority,
            certificate.der(),
            key.serialized_der(),
            server_name,
        ];
        // A text that has lost its end must not look complete.
        Ok(format!("{PREFIX}{}.end", parts.map(encode).join(".")))
    }
}

impl Credential {
    /// Returns `None` if the text is a secret.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, TlsError> {
        let Some(parts) = text.strip_prefix(PREFIX) else {
            return Ok(None);
        };
        let damaged = || TlsError::new("the credential is damaged or incomplete; copy it again");
        Self::from_parts(parts).map(Some).ok_or_else(damaged)
    }

    fn from_parts(parts: &str) -> Option<Self> {
        let parts = parts.strip_suffix(".end")?.split('.').map(decode);
        let [authority, certificate, key, server_name] =
            parts.collect::<Option<Vec<_>>>()?.try_into().ok()?;
        Some(Self {
            rights: Rights::of(&certificate)?,
            authority,
            certificate,
            key,
            server_name: String::from_utf8(server_name).ok()?,
        })
    }

    pub(crate) fn described(self) -> (Facts, Rights) {
        (Facts::read(&self.certificate), self.rights)
    }

    /// The certificate, the key and the rights. Nothing is checked yet.
    #[cfg(feature = "tokio")]
    pub(crate) fn into_parts(self) -> (Vec<u8>, Vec<u8>, Rights) {
        (self.certificate, self.key, self.rights)
    }

    /// The certificate of the issuer, in PEM.
    pub(crate) fn authority(&self) -> String {
        pem("CERTIFICATE", &self.authority)
    }

    pub(crate) fn files(self, trusted: Source) -> Result<Files, TlsError> {
        let facts = Facts::read(&self.certificate);
        if let Some(dates) = facts.dates_text(SystemTime::now()) {
            let name = facts.common_name().unwrap_or_default();
            let text =
                format!("the credential {name} {dates}; `dqlite secret issue` makes a new one");
            return Err(TlsError::new(text));
        }
        let source = |label, der| Source::Pem(pem(label, der).into_bytes());
        let (certificate, key) = (
            source("CERTIFICATE", &self.certificate),
            source("PRIVATE KEY", &self.key),
        );
        Ok(Files {
            server_name: Some(self.server_name).filter(|name| !name.is_empty()),
            ..Files::new(trusted).with_identity(certificate, key)
        })
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    let lines: Vec<_> = text
        .as_bytes()
        .chunks(64)
        .map(String::from_utf8_lossy)
        .collect();
    format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        lines.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, Secret};

    fn issue(secret: &Secret, rights: &Rights) -> String {
        let new = NewCredential {
            name: "reports".to_owned(),
            rights: rights.clone(),
            lifetime: Duration::from_hours(1),
        };
        secret.issue(&new).unwrap()
    }

    fn reader() -> Rights {
        Rights {
            databases: Some(vec!["app".to_owned(), "a, \"b\" ü".to_owned()]),
            may_write: false,
        }
    }

    #[test]
    fn credential_carries_its_rights_and_is_no_node() {
        let secret = Secret::generate().unwrap();
        let writer = Rights {
            databases: None,
            may_write: true,
        };
        for rights in [reader(), writer] {
            let text = issue(&secret, &rights);
            assert!(!text.contains(&secret.reveal()));
            let credential = Secret::parse(&text).unwrap();
            assert_eq!(credential.authorities(), secret.authorities());
            let identity = Identity::load(&credential.files().unwrap()).unwrap();
            assert_eq!(identity.own_as_peer().unwrap().rights(), Some(rights));
            let refusal = identity.check_node("10.0.0.1").unwrap_err().to_string();
            assert!(refusal.contains("not a limited credential"), "{refusal}");
        }
        let identity = Identity::load(&secret.files().unwrap()).unwrap();
        assert_eq!(identity.own_as_peer().unwrap().rights(), None);
    }

    #[test]
    fn credential_without_its_end_is_refused() {
        let text = issue(&Secret::generate().unwrap(), &reader());
        for length in PREFIX.len()..text.len() {
            let error = Secret::parse(&text[..length]).unwrap_err().to_string();
            assert!(error.contains("incomplete"), "{error}");
        }
    }

    #[test]
    fn unknown_rights_are_not_decoded() {
        let uri = GeneralName::URI;
        for names in [
            &[][..],
            &[uri("dqlite:admin"), uri(ALL_DATABASES)],
            &[uri(READ), uri(ALL_DATABASES), uri("dqlite:table:dA")],
            &[uri(READ), GeneralName::DNSName("app")],
        ] {
            assert_eq!(Rights::decode(names), None, "{names:?}");
        }
    }
}
