//! Batons, which name a stream between two requests.
//!
//! A baton is a letter, a dot and 128 random bits. The letter says what the stream had. So a node
//! that has never seen the baton still knows what the client has lost.
//!
//! After a write, another dot and the stream's counters follow. A stream that has nothing else gets
//! the letter `n` and no random bits. No node stores such a stream, so it cannot be lost.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use dqlite_proto::session_state::Counters;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

/// Clients send the baton first. In a body that cannot be decoded, it is searched so far.
pub(crate) const SEARCHED_BYTES: usize = 256;
const ONLY_COUNTERS: &str = "n.";
/// Comes before the random bits if the stream holds the write lock.
const HOLDS_LOCK: &str = "!";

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
    /// Returns `None` if the stream has nothing that its next request needs.
    pub(crate) fn new(contents: Option<Contents>, counters: Counters) -> Option<Self> {
        let mut text = match contents {
            None if counters == Counters::NEW => return None,
            None => ONLY_COUNTERS.to_owned(),
            Some(contents) => {
                let mut random = [0; 16];
                let filled = SystemRandom::new().fill(&mut random);
                filled.expect("the system has random numbers");
                let random = BASE64_URL_SAFE_NO_PAD.encode(random);
                format!("{}.{random}", contents.letter())
            }
        };

        if counters != Counters::NEW {
            let words = counters.to_words().map(u64::to_le_bytes);
            text.push('.');
            BASE64_URL_SAFE_NO_PAD.encode_string(words.as_flattened(), &mut text);
        }
        Some(Self(text))
    }

    pub(crate) fn with_lock(mut self) -> Self {
        self.0.insert_str(2, HOLDS_LOCK);
        self
    }

    pub(crate) fn holds_lock(&self) -> bool {
        self.0.get(2..).is_some_and(|it| it.starts_with(HOLDS_LOCK))
    }

    /// Returns true if the leader should have a stream with this baton.
    pub(crate) fn names_stream(&self) -> bool {
        !self.0.starts_with(ONLY_COUNTERS) || self.counters().is_none()
    }

    /// The counters at the time of the baton; `None` if it has none.
    pub(crate) fn counters(&self) -> Option<Counters> {
        let encoded = self.0.split('.').nth(2)?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (words, _) = bytes.as_chunks();
        let words: [[u8; 8]; 4] = words.try_into().ok()?;
        Counters::from_words(words.map(u64::from_le_bytes))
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

    const fn letter(self) -> char {
        match self {
            Self::Settings => 's',
            Self::Transaction => 't',
            Self::TransactionAndSettings => 'u',
            Self::Undecided => 'c',
        }
    }
}
