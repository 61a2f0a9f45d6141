//! One secret for a whole cluster instead of certificate files.
//!
//! ```text
//! secret ──HKDF──► key of an authority ──signs──► a certificate of this process
//!   (the same on all machines)                    (its key is new and stays in memory)
//! ```
//!
//! Everybody who knows the secret derives the same authority: an Ed25519 key (RFC 8032) from
//! HKDF-SHA256 (RFC 5869). The handshake is the same mutual TLS 1.3 as with certificate files.

use std::fmt::{self, Write as _};
use std::fs::File;
use std::path::PathBuf;

use dqlite_proto::internal::bounded::Limit;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Usage, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519,
};
use ring::hkdf::{self, HKDF_SHA256};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::credential::{Credential, NewCredential, Rights};
use crate::{Facts, Files, Source, TlsError};

/// The name in the certificates of all processes. Who knows the secret may be any node, so names
/// distinguish nothing.
const SERVER_NAME: &str = "cluster.dqlite.internal";
const AUTHORITY_NAME: &str = "dqlite cluster secret";
/// Separates these keys from others that someone derives from the same secret.
const SALT: &[u8] = b"dqlite cluster secret 1";
const KEY_PURPOSE: &[u8] = b"certificate authority: ed25519 key";
const KEY_BYTES: usize = 32;
/// The DER encoding of an Ed25519 key in PKCS #8, up to the key itself (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
/// 32 hexadecimal digits have 128 bits.
const MIN_LENGTH: usize = 32;
/// 32 random hexadecimal digits have fewer different ones once in ten thousand times.
const MIN_DIFFERENT: usize = 8;
const MAX_SECRETS: usize = 4;
const HELP: &str = "`dqlite secret new` makes a good one";

/// The secrets of a cluster. All are accepted, and the first one is used for the own certificate,
/// so that a secret can be replaced while the cluster runs.
///
/// The text has one secret, or several that are separated by commas or white space. A
/// client can have a limited credential from `dqlite secret issue` in the place of a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<String>);

/// Where a secret comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// The secret itself.
    Given(Secret),
    /// A file that contains it. It is read again when it has changed.
    File(PathBuf),
}

impl Secret {
    /// Reads one or several secrets. Returns an error if one can be guessed.
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        let secrets: Vec<String> = text
            .split(|found: char| found == ',' || found.is_whitespace() || found == '\u{feff}')
            .filter(|secret| !secret.is_empty())
            .map(ToOwned::to_owned)
            .collect();

        if secrets.is_empty() {
            return Err(TlsError::new(format!("the secret is empty; {HELP}")));
        }
        if secrets.len() > MAX_SECRETS {
            let text =
                format!("there are more than {MAX_SECRETS} secrets; use the new and the old");
            return Err(TlsError::new(text));
        }

        for secret in &secrets {
            if let (None, Some(weakness)) = (Credential::parse(secret)?, weakness(secret)) {
                return Err(TlsError::new(format!("the secret {weakness}; {HELP}")));
            }
        }
        Ok(Self(secrets))
    }

    /// Creates a random secret of 256 bits.
    pub fn generate() -> Result<Self, TlsError> {
        let mut bytes = [0_u8; KEY_BYTES];
        SystemRandom::new()
            .fill(&mut bytes)
            .map_err(|_| TlsError::new("the system gave no random bytes"))?;
        Ok(Self(vec![hexadecimal(&bytes)]))
    }

    /// The text that [`parse`](Self::parse) reads. Keep it out of logs.
    pub fn reveal(&self) -> String {
        self.0.join(",")
    }

    /// The certificates of the authorities in PEM. They are no credential: with them a program
    /// that does not know the secret can verify a node, whose name is `cluster.dqlite.internal`.
    pub fn authorities(&self) -> Result<String, TlsError> {
        let mut trusted = String::new();
        for secret in &self.0 {
            trusted.push_str(&match Credential::parse(secret)? {
                Some(credential) => credential.authority(),
                None => authority_certificate(secret)?.pem(),
            });
        }
        Ok(trusted)
    }

    /// Describes each entry that is a limited credential, also an expired one. `None` stands for
    /// the secret of a cluster.
    #[doc(hidden)]
    pub fn credentials(&self) -> Result<Vec<Option<(Facts, Rights)>>, TlsError> {
        let mut entries = Vec::new();
        for text in &self.0 {
            entries.push(Credential::parse(text)?.map(Credential::described));
        }
        Ok(entries)
    }

    /// Returns a new limited credential, which the first secret signs.
    #[doc(hidden)]
    pub fn issue(&self, credential: &NewCredential) -> Result<String, TlsError> {
        let secret = &self.0[0];
        if Credential::parse(secret)?.is_some() {
            let text = "a limited credential cannot issue others; use the secret of the cluster";
            return Err(TlsError::new(text));
        }
        let issuer = Issuer::new(authority(), authority_key(secret)?);
        let authority = authority_certificate(secret)?;
        credential.sign((&issuer, authority.der()), Some(SERVER_NAME))
    }

    /// Creates the authorities and a new certificate for this process.
    pub(crate) fn files(&self) -> Result<Files, TlsError> {
        let trusted = Source::Pem(self.authorities()?.into_bytes());
        if let Some(credential) = Credential::parse(&self.0[0])? {
            return credential.files(trusted);
        }
        let issuer = Issuer::new(authority(), authority_key(&self.0[0])?);
        // A node shows this certificate to the users of its console, and browsers lack Ed25519.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(unusable)?;
        let own = certificate().signed_by(&key, &issuer).map_err(unusable)?;
        Ok(Files::new(trusted)
            .with_identity(
                Source::Pem(own.pem().into_bytes()),
                Source::Pem(key.serialize_pem().into_bytes()),
            )
            .with_server_name(SERVER_NAME))
    }
}

impl SecretSource {
    /// Returns the secret, which is read from its file if there is one.
    pub fn read(&self) -> Result<Secret, TlsError> {
        match self {
            Self::Given(secret) => Ok(secret.clone()),
            Self::File(path) => {
                let text = File::open(path)
                    .and_then(|file| Limit::SETTINGS.read_text(file))
                    .map_err(|error| TlsError::file(path, &error))?;
                Secret::parse(&text)
                    .map_err(|error| TlsError::new(format!("{}: {error}", path.display())))
            }
        }
    }
}

impl Facts {
    /// Returns true for the certificate that a process with the secret has made for itself.
    #[doc(hidden)]
    pub fn is_made_from_secret(&self) -> bool {
        is_derived(&self.issuer) && self.names == [SERVER_NAME]
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Returns true if this is the name of an authority that was derived from a secret.
pub(crate) fn is_derived(authority: &str) -> bool {
    authority.strip_prefix("CN=") == Some(AUTHORITY_NAME)
}

fn unusable(error: impl fmt::Display) -> TlsError {
    TlsError::new(format!("the secret: {error}"))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a String cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Says why a secret can be guessed.
fn weakness(secret: &str) -> Option<String> {
    let length = secret.chars().count();
    if length < MIN_LENGTH {
        return Some(format!(
            "has {length} characters and needs at least {MIN_LENGTH} random ones"
        ));
    }
    let mut different: Vec<char> = secret.chars().collect();
    different.sort_unstable();
    different.dedup();
    let repeats = |part: usize| {
        let (first, rest) = secret.as_bytes().split_at(part);
        rest.chunks(part).all(|chunk| first.starts_with(chunk))
    };
    if different.len() < MIN_DIFFERENT || (1..=secret.len() / 2).any(repeats) {
        return Some("repeats itself and is not random".to_owned());
    }
    None
}

fn authority_key(secret: &str) -> Result<KeyPair, TlsError> {
    let unusable = || TlsError::new("the key of the secret cannot be derived");
    let mut der = [0_u8; PKCS8_PREFIX.len() + KEY_BYTES];
    let (prefix, key) = der.split_at_mut(PKCS8_PREFIX.len());
    prefix.copy_from_slice(&PKCS8_PREFIX);
    hkdf::Salt::new(HKDF_SHA256, SALT)
        .extract(secret.as_bytes())
        .expand(&[KEY_PURPOSE], HKDF_SHA256)
        .and_then(|derived| derived.fill(key))
        .map_err(|_| unusable())?;
    let der = PrivatePkcs8KeyDer::from(der.to_vec());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519).map_err(|_| unusable())
}

fn authority_certificate(secret: &str) -> Result<rcgen::Certificate, TlsError> {
    let key = authority_key(secret)?;
    authority().self_signed(&key).map_err(unusable)
}

fn authority() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn certificate() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named("made from the cluster secret");
    // `SERVER_NAME` is ASCII, which is all that the type requires.
    params.subject_alt_names = SERVER_NAME
        .try_into()
        .map(rcgen::SanType::DnsName)
        .into_iter()
        .collect();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![Usage::ServerAuth, Usage::ClientAuth];
    params
}

fn named(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    const SECRET: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";

    #[test]
    fn same_secret_derives_same_authority() {
        let (one, other) = (
            authority_key(SECRET).unwrap(),
            authority_key(SECRET).unwrap(),
        );
        assert_eq!(one.public_key_raw(), other.public_key_raw());
        let different = authority_key(&SECRET.replace('7', "8")).unwrap();
        assert_ne!(one.public_key_raw(), different.public_key_raw());
    }

    /// A change of the derivation would lock later versions out of a running cluster.
    #[test]
    fn derivation_is_stable() {
        let key = authority_key(SECRET).unwrap();
        assert_eq!(
            hexadecimal(key.public_key_raw()),
            "1d46d6fe404a95cd9329a5545082fdbc43d9afa63177c9a746bbc77c6ac81806"
        );
    }

    #[test]
    fn certificate_suits_nodes() {
        let files = Secret::parse(SECRET).unwrap().files().unwrap();
        let identity = Identity::load(&files).unwrap();
        identity.check_node("10.0.0.1").unwrap();
    }

    #[test]
    fn weak_secrets_are_refused() {
        for weak in [
            "",
            " \n",
            "password",
            "correct-horse-battery-staple",
            "00000000000000000000000000000000",
            "0123456789abcdef0123456789abcdef",
        ] {
            let error = Secret::parse(weak).unwrap_err().to_string();
            assert!(error.contains("dqlite secret new"), "{weak}: {error}");
            assert!(weak.trim().is_empty() || !error.contains(weak), "{error}");
        }
    }

    #[test]
    fn generated_secrets_are_accepted() {
        for _ in 0..100 {
            let secret = Secret::generate().unwrap();
            assert_eq!(Secret::parse(&secret.reveal()).unwrap(), secret);
        }
    }

    #[test]
    fn debug_text_hides_secret() {
        let secret = Secret::parse(SECRET).unwrap();
        assert!(!format!("{secret:?}").contains(SECRET));
        assert!(!format!("{:?}", SecretSource::Given(secret)).contains(SECRET));
    }
}
