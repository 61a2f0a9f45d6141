//! The bytes of a file: compressed, perhaps encrypted, and with a checksum.
//!
//! ```text
//! plain:      "dqla" 1 0                 LZ4 block                   checksum
//! encrypted:  "dqla" 1 1  key id  salt   ChaCha20-Poly1305 of it     checksum
//! ```
//!
//! Each file has its own key, which is derived from the secret and the random salt. The checksum
//! and the encryption both cover the name of the file. The checksum needs no key, so damage is
//! never mistaken for a wrong key, nor a wrong key for damage.

use std::path::Path;

use dqlite_client::tls::SecretSource;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use twox_hash::XxHash3_64;

use crate::error::{Error, Result};

const PLAIN: &[u8] = b"dqla\x01\x00";
const ENCRYPTED: &[u8] = b"dqla\x01\x01";
const KEY_ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
/// LZ4 cannot compress better.
const MAX_RATIO: usize = 256;

/// The secrets of an archive. The first encrypts, and all decrypt. Without any, files are plain.
#[derive(Default)]
pub(crate) struct Keys(Vec<String>);

impl Keys {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let secret = SecretSource::File(path.to_owned()).read();
        let secret = secret.map_err(|error| Error::Settings(format!("the key file: {error}")))?;
        Ok(Self(secret.reveal().split(',').map(Into::into).collect()))
    }

    pub(crate) fn seal(&self, name: &str, contents: &[u8]) -> Result<Vec<u8>> {
        let mut body = lz4_flex::compress_prepend_size(contents);
        let mut file = match self.0.first() {
            None => [PLAIN, &body].concat(),
            Some(secret) => {
                let failed = |_| Error::Place(format!("cannot encrypt {name}"));
                let mut salt = [0; SALT_BYTES];
                SystemRandom::new().fill(&mut salt).map_err(failed)?;
                file_key(secret, &salt)
                    .seal_in_place_append_tag(nonce(), Aad::from(name), &mut body)
                    .map_err(failed)?;
                [ENCRYPTED, &key_id(secret), &salt, &body].concat()
            }
        };
        file.extend(checksum(name, &file));
        Ok(file)
    }

    pub(crate) fn open(&self, name: &str, file: &[u8]) -> Result<Vec<u8>> {
        let checked = file.split_last_chunk();
        let Some((file, _)) = checked.filter(|(file, sum)| checksum(name, file) == **sum) else {
            return Err(corrupt(name, "its checksum is wrong"));
        };
        let wrong = |why: &str| Err(Error::Settings(format!("{name} {why}")));
        match (file.split_at_checked(PLAIN.len()), self.0.is_empty()) {
            (Some((PLAIN, body)), true) => decompress(name, body),
            (Some((ENCRYPTED, body)), false) => decompress(name, &self.decrypt(name, body)?),
            (Some((PLAIN, _)), false) => wrong("is not encrypted; leave out the key file"),
            (Some((ENCRYPTED, _)), true) => wrong("is encrypted; name the key file"),
            _ => wrong("has an unknown format; a newer version of dqlite may read it"),
        }
    }

    fn decrypt(&self, name: &str, body: &[u8]) -> Result<Vec<u8>> {
        let (head, sealed) = body
            .split_at_checked(KEY_ID_BYTES + SALT_BYTES)
            .ok_or_else(|| corrupt(name, "it is too short"))?;
        let (id, salt) = head.split_at(KEY_ID_BYTES);
        let secret = self.0.iter().find(|secret| key_id(secret) == id);
        let secret = secret
            .ok_or_else(|| Error::Settings(format!("{name} is encrypted with another key")))?;
        let mut body = sealed.to_vec();
        let opened = file_key(secret, salt).open_in_place(nonce(), Aad::from(name), &mut body);
        let length = opened.map_err(|_| corrupt(name, "it was altered"))?.len();
        body.truncate(length);
        Ok(body)
    }
}

pub(crate) fn corrupt(name: &str, why: impl std::fmt::Display) -> Error {
    Error::Damaged(format!("{name} is corrupt: {why}"))
}

fn decompress(name: &str, body: &[u8]) -> Result<Vec<u8>> {
    let (size, block) = lz4_flex::block::uncompressed_size(body).map_err(|it| corrupt(name, it))?;
    if size / MAX_RATIO > block.len() {
        return Err(corrupt(name, "its size is wrong"));
    }
    lz4_flex::decompress(block, size).map_err(|error| corrupt(name, error))
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(name.as_bytes()), bytes).to_le_bytes()
}

fn key_id(secret: &str) -> [u8; KEY_ID_BYTES] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, b"dqlite archive 1: key id");
    std::array::from_fn(|index| tag.as_ref()[index])
}

fn file_key(secret: &str, salt: &[u8]) -> LessSafeKey {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret.as_bytes());
    let key = extracted.expand(&[b"dqlite archive 1: file key"], &CHACHA20_POLY1305);
    LessSafeKey::new(UnboundKey::from(key.expect("HKDF can derive 32 bytes")))
}

/// Each key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}
