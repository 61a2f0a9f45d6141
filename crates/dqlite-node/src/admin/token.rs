//! A token of the admin listener, from the options or from a file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_control::options::MIN_TOKEN_BYTES;
use parking_lot::Mutex;

use crate::config::{Complaint, NodeConfig};
use crate::error::HostError;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Token {
    text: Mutex<String>,
    file: Option<PathBuf>,
}

impl Token {
    /// Returns `None` if the options contain no token.
    pub(super) fn new(config: &NodeConfig) -> Result<Option<Self>, HostError> {
        let file = config.admin_token_file.as_deref();
        let text = match file {
            None => config.admin_token.clone(),
            Some(path) => Some(read(path).map_err(|reason| {
                let value = path.to_string_lossy().into();
                HostError::Config(vec![Complaint::new("admin_token_file", &value, reason)])
            })?),
        };
        Ok(text.map(|text| Self {
            text: Mutex::new(text),
            file: file.map(Path::to_owned),
        }))
    }

    /// A token that never changes.
    pub(super) fn fixed(text: String) -> Self {
        Self {
            text: Mutex::new(text),
            file: None,
        }
    }

    /// Returns true if the header `Authorization` contains the token.
    pub(super) fn is_in(&self, authorization: Option<&str>) -> bool {
        let given = authorization.and_then(token_of).unwrap_or_default();
        self.is(given.as_bytes())
    }

    pub(super) fn is(&self, given: &[u8]) -> bool {
        is_equal(given, self.text.lock().as_bytes())
    }

    /// Reads the file again and again, if there is one. After an error the last token stays valid.
    pub(super) async fn follow_file(&self) {
        let mut last_failure = None;
        while let Some(path) = self.file.clone() {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let Ok(text) = tokio::task::spawn_blocking(move || read(&path)).await else {
                return;
            };
            let failure = text.map(|text| *self.text.lock() = text).err();
            if let Some(reason) = failure.as_ref().filter(|_| failure != last_failure) {
                tracing::warn!("the changed admin_token_file is not used: {reason}");
            }
            last_failure = failure;
        }
    }
}

pub(super) fn read(path: &Path) -> Result<String, String> {
    let text = whole_file::read_text(path, Limit::SETTINGS)
        .map_err(|reason| format!("cannot be read: {reason}"))?;
    let token = text.trim();
    if token.len() < MIN_TOKEN_BYTES || token.contains(char::is_control) {
        return Err(format!(
            "must contain one line of at least {MIN_TOKEN_BYTES} characters"
        ));
    }
    Ok(token.to_owned())
}

/// Returns the token in `Bearer TOKEN`, or the password in `Basic`, which browsers send.
fn token_of(authorization: &str) -> Option<String> {
    let (scheme, value) = authorization.split_once(' ')?;
    let value = value.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(BASE64_STANDARD.decode(value).ok()?).ok()?;
    let (_, password) = decoded.split_once(':')?;
    Some(password.to_owned())
}

/// Compares in a time that does not depend on the first difference.
fn is_equal(left: &[u8], right: &[u8]) -> bool {
    let differences = left.iter().zip(right).fold(0, |all, (a, b)| all | (a ^ b));
    left.len() == right.len() && differences == 0
}
