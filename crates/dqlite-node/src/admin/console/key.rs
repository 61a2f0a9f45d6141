//! The key of the console in a cluster without TLS.
//!
//! Every user of the machine can connect to a port on loopback. The key shows that a caller can
//! read the data directory, and so the databases.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dqlite_http::CREDENTIAL_HEADER;
use dqlite_tls::Secret;
use hyper::HeaderMap;

use crate::admin::token::{self, Token};
use crate::error::HostError;
use crate::storage::data_dir::{CONSOLE_KEY_FILE, DataDir};

#[derive(Debug)]
pub(in crate::admin) struct Key {
    token: Token,
    file: PathBuf,
}

impl Key {
    /// Reads the key of the directory, or creates one.
    pub(in crate::admin) fn open(directory: &DataDir) -> Result<Self, HostError> {
        let file = directory.path().join(CONSOLE_KEY_FILE);
        if let Some(text) = read_if_private(&file) {
            return Ok(Self::new(text, file));
        }

        let failed = |reason| HostError::data_dir(&file, &io::Error::other(reason));
        let text = Secret::generate().map_err(failed)?.reveal();
        // A node must start on a full disk. Nobody then has the key.
        if let Err(reason) = directory.write(CONSOLE_KEY_FILE, format!("{text}\n").as_bytes()) {
            tracing::warn!(
                "write {}: {reason}; the console shows no data until a restart has written it",
                file.display()
            );
        }
        Ok(Self::new(text, file))
    }

    fn new(text: String, file: PathBuf) -> Self {
        let token = Token::fixed(text);
        Self { token, file }
    }

    /// Returns true if the request has the key in place of a credential.
    pub(in crate::admin) fn is_in(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(CREDENTIAL_HEADER);
        given.is_some_and(|it| self.token.is(it.as_bytes()))
    }

    pub(in crate::admin) fn file(&self) -> &Path {
        &self.file
    }

    /// The reason for a caller without the key.
    pub(in crate::admin) fn refusal(&self) -> String {
        format!(
            "the key is missing or wrong. It is in the file {}; enter it in the console, or send \
             it in the header Dqlite-Credential\n",
            self.file.display()
        )
    }
}

/// Other users may know a key that they can read, for example after `chmod -R`.
fn read_if_private(file: &Path) -> Option<String> {
    let rights_of_others = fs::metadata(file).ok()?.permissions().mode() & 0o077;
    if rights_of_others != 0 {
        return None;
    }
    token::read(file).ok()
}
