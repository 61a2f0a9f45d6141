//! Batons, which name a stream between two requests.
//!
//! A baton is a letter, a dot and 128 random bits. The letter says what the stream had. So a node
//! that has never seen the baton still knows what the client has lost.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

/// Clients send the baton first. In a body that cannot be decoded, it is searched so far.
pub(crate) const SEARCHED_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Baton(String);

/// What a stream had when its baton was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Settings, temporary objects or stored texts.
    Settings,
    Transaction,
    TransactionAndSettings,
    /// A cursor has sent its baton before it ran a BEGIN or a COMMIT.
    Undecided,
}

impl Baton {
    pub(crate) fn new(contents: Contents) -> Self {
        let mut random = [0; 16];
        let filled = SystemRandom::new().fill(&mut random);
        filled.expect("the system has random numbers");

        let letter = match contents {
            Contents::Settings => 's',
            Contents::Transaction => 't',
            Contents::TransactionAndSettings => 'u',
            Contents::Undecided => 'c',
        };
        let random = BASE64_URL_SAFE_NO_PAD.encode(random);
        Self(format!("{letter}.{random}"))
    }

    pub(crate) fn contents(&self) -> Contents {
        match self.0.as_bytes() {
            [b't', b'.', ..] => Contents::Transaction,
            [b'u', b'.', ..] => Contents::TransactionAndSettings,
            [b'c', b'.', ..] => Contents::Undecided,
            _ => Contents::Settings,
        }
    }

    /// Finds the baton at the beginning of a body that may be malformed or incomplete.
    pub(crate) fn find_in(body: &[u8]) -> Option<Self> {
        let start = String::from_utf8_lossy(&body[..body.len().min(SEARCHED_BYTES)]);
        let (_, rest) = start.split_once("\"baton\"")?;
        let rest = rest.trim_start().strip_prefix(':')?;
        let (text, _) = rest.trim_start().strip_prefix('"')?.split_once('"')?;
        Some(Self(text.to_owned()))
    }
}

impl Contents {
    pub(crate) const fn of(in_transaction: bool, has_settings: bool) -> Option<Self> {
        match (in_transaction, has_settings) {
            (true, true) => Some(Self::TransactionAndSettings),
            (true, false) => Some(Self::Transaction),
            (false, true) => Some(Self::Settings),
            (false, false) => None,
        }
    }

    pub(crate) const fn may_have_transaction(self) -> bool {
        !matches!(self, Self::Settings)
    }

    pub(crate) const fn has_transaction(self) -> bool {
        matches!(self, Self::Transaction | Self::TransactionAndSettings)
    }

    pub(crate) const fn may_have_settings(self) -> bool {
        !matches!(self, Self::Transaction)
    }
}
