//! Idempotency tokens: they show whether a transaction took effect.
//!
//! The first statement of a transaction inserts its token into a table of the same database, so
//! token and effect become durable together. If a COMMIT got no reply, the next attempt inserts the
//! token again. A duplicate means that the earlier attempt took effect. A leader that has been
//! replaced cannot give a wrong answer, because it cannot commit.
//!
//! # How long tokens are kept
//!
//! At least [`RETENTION`], which is seven days: calls with the same token within this time take
//! effect once. Later transactions remove older tokens, at most [`PRUNED_MAX`] at a time.
//! [`FORGET`] removes them earlier.

use std::fmt;
use std::time::Duration;

use dqlite_proto::{Code, Failure};

/// The table of the tokens.
pub const TABLE: &str = "_dqlite_tokens";
/// Creates the table.
pub const CREATE: &str = "CREATE TABLE IF NOT EXISTS _dqlite_tokens \
    (token BLOB PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID";
/// Inserts a token, its only parameter.
pub const INSERT: &str = "INSERT INTO _dqlite_tokens (token, at) \
    VALUES (?, CAST(strftime('%s', 'now') AS INTEGER))";
/// Removes old tokens. The parameters are the minimum age in seconds and the maximum number.
///
/// Stored tokens of the Django backend may have the time 0. The age of these tokens is unknown, so
/// only a call without a maximum, -1, removes them.
pub const FORGET: &str = "DELETE FROM _dqlite_tokens WHERE token IN \
    (SELECT token FROM _dqlite_tokens \
     WHERE at < CAST(strftime('%s', 'now') AS INTEGER) - ?1 AND (at > 0 OR ?2 < 0) LIMIT ?2)";
/// The minimum time for which a token is kept.
pub const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The maximum number of tokens that one transaction removes.
pub const PRUNED_MAX: u32 = 1000;
/// One of this many transactions removes old tokens.
pub const PRUNED_EVERY: u32 = 256;

const MAX_TOKEN_BYTES: usize = 1024;

/// Identifies one intended change. Use the same token for each attempt of the change, and for
/// nothing else.
///
/// ```
/// use dqlite_client::Token;
/// let order = Token::from("order 4711");
/// assert_eq!(order, Token::from(b"order 4711".as_slice()));
/// assert_ne!(Token::random(), Token::random());
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Token(Box<[u8]>);

impl Token {
    /// Creates a random token.
    pub fn random() -> Self {
        let bytes = fastrand::u128(..).to_le_bytes();
        Self(bytes.into())
    }

    /// The bytes of the token.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns true if the length is valid: 1 to 1024 bytes.
    pub fn is_valid(&self) -> bool {
        (1..=MAX_TOKEN_BYTES).contains(&self.0.len())
    }
}

impl From<&str> for Token {
    fn from(text: &str) -> Self {
        Self(text.as_bytes().into())
    }
}

impl From<&[u8]> for Token {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl From<Vec<u8>> for Token {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

#[cfg(feature = "uuid")]
impl From<uuid::Uuid> for Token {
    fn from(id: uuid::Uuid) -> Self {
        id.as_bytes().as_slice().into()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.0.escape_ascii())
    }
}

/// The reason of a failed [`INSERT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// An earlier attempt with this token took effect.
    Applied,
    /// The table does not exist. Create it and insert again.
    NoTable,
    /// Another reason.
    Other,
}

impl Finding {
    /// Classifies the failure of the insert.
    ///
    /// ```
    /// use dqlite_client::token::Finding;
    /// use dqlite_client::{Code, Failure};
    /// let failure = Failure {
    ///     code: Code::CONSTRAINT_PRIMARYKEY,
    ///     message: "UNIQUE constraint failed: _dqlite_tokens.token".to_owned(),
    /// };
    /// assert_eq!(Finding::of(&failure), Finding::Applied);
    /// ```
    pub fn of(failure: &Failure) -> Self {
        let names_table = failure.message.contains(TABLE);
        match failure.code.primary() {
            Code::CONSTRAINT if names_table => Self::Applied,
            Code::ERROR if failure.message.starts_with("no such table") && names_table => {
                Self::NoTable
            }
            _ => Self::Other,
        }
    }
}
