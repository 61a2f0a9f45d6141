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

use std::fmt::Display;
use std::path::Path;

use dqlite_tls::SecretSource;
use lz4_flex::block::{compress_into, get_maximum_output_size};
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
        let mut file = match self.0.first() {
            None => compress(name, PLAIN, contents)?,
            Some(secret) => {
                let failed = |_| Error::Place(format!("cannot encrypt {name}"));
                let mut salt = [0; SALT_BYTES];
                SystemRandom::new().fill(&mut salt).map_err(failed)?;
                let head = [ENCRYPTED, &key_id(secret), &salt].concat();
                let mut file = compress(name, &head, contents)?;
                let tag = file_key(secret, &salt)
                    .seal_in_place_separate_tag(nonce(), Aad::from(name), &mut file[head.len()..])
                    .map_err(failed)?;
                file.extend_from_slice(tag.as_ref());
                file
            }
        };
        file.extend(checksum(name, &file));
        Ok(file)
    }

    pub(crate) fn open(&self, name: &str, mut file: Vec<u8>) -> Result<Vec<u8>> {
        let checked = file.split_last_chunk_mut();
        let Some((file, _)) = checked.filter(|(file, sum)| checksum(name, file) == **sum) else {
            return Err(corrupt(name, "its checksum is wrong"));
        };
        let wrong = |why: &str| Err(Error::Settings(format!("{name} {why}")));
        let parts = file.split_at_mut_checked(PLAIN.len());
        match (parts.map(|(head, body)| (&*head, body)), self.0.is_empty()) {
            (Some((PLAIN, body)), true) => decompress(name, body),
            (Some((ENCRYPTED, body)), false) => decompress(name, self.decrypt(name, body)?),
            (Some((PLAIN, _)), false) => wrong("is not encrypted; leave out the key file"),
            (Some((ENCRYPTED, _)), true) => wrong("is encrypted; name the key file"),
            _ => wrong("has an unknown format; a newer version of dqlite may read it"),
        }
    }

    fn decrypt<'a>(&self, name: &str, body: &'a mut [u8]) -> Result<&'a [u8]> {
        let (head, sealed) = body
            .split_at_mut_checked(KEY_ID_BYTES + SALT_BYTES)
            .ok_or_else(|| corrupt(name, "it is too short"))?;
        let (id, salt) = head.split_at(KEY_ID_BYTES);
        let secret = self.0.iter().find(|secret| key_id(secret) == id);
        let secret = secret
            .ok_or_else(|| Error::Settings(format!("{name} is encrypted with another key")))?;
        let opened = file_key(secret, salt).open_in_place(nonce(), Aad::from(name), sealed);
        Ok(opened.map_err(|_| corrupt(name, "it was altered"))?)
    }
}

pub(crate) fn corrupt(name: &str, why: impl Display) -> Error {
    Error::Damaged(format!("{name} is corrupt: {why}"))
}

/// Returns `head`, the size of the contents and their LZ4 block, without a copy of that block.
fn compress(name: &str, head: &[u8], contents: &[u8]) -> Result<Vec<u8>> {
    let failed = |why: &dyn Display| Error::Place(format!("cannot compress {name}: {why}"));
    let size = u32::try_from(contents.len()).map_err(|it| failed(&it))?;
    let head = [head, &size.to_le_bytes()].concat();
    let mut file = vec![0; head.len() + get_maximum_output_size(contents.len())];
    let (start, block) = file.split_at_mut(head.len());
    start.copy_from_slice(&head);
    let length = compress_into(contents, block).map_err(|it| failed(&it))?;
    file.truncate(head.len() + length);
    Ok(file)
}

fn decompress(name: &str, body: &[u8]) -> Result<Vec<u8>> {
    let (size, block) = lz4_flex::block::uncompressed_size(body).map_err(|it| corrupt(name, it))?;
    if size / MAX_RATIO > block.len() {
        return Err(corrupt(name, "its size is wrong"));
    }
    lz4_flex::block::decompress(block, size).map_err(|error| corrupt(name, error))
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
