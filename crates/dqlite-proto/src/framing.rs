//! The header in front of every message, and the limits on the size of messages.

use crate::encoding::WORD;

/// The version that a client announces with its first word.
pub const HANDSHAKE: u64 = 1;
/// The version before 1.0. It changes only the reply to LEADER.
pub const HANDSHAKE_LEGACY: u64 = 0x8610_4dd7_6043_3fe5;

/// The first word of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Length of the body in words.
    pub words: u32,
    /// The type number; requests and replies have separate numbers.
    pub kind: u8,
    /// The version of the body's layout.
    pub schema: u8,
}

impl Header {
    /// Decodes a header. Any eight bytes are valid.
    pub const fn decode(bytes: [u8; WORD]) -> Self {
        let [w0, w1, w2, w3, kind, schema, _, _] = bytes;
        Self {
            words: u32::from_le_bytes([w0, w1, w2, w3]),
            kind,
            schema,
        }
    }

    /// The bytes of the header.
    pub const fn encode(self) -> [u8; WORD] {
        let [w0, w1, w2, w3] = self.words.to_le_bytes();
        [w0, w1, w2, w3, self.kind, self.schema, 0, 0]
    }

    /// Length of the body in bytes.
    pub const fn body_bytes(self) -> u64 {
        (self.words as u64) << 3
    }

    /// Returns an error for an empty message, or one whose body exceeds `bytes_max`.
    pub const fn check(self, bytes_max: u64) -> Result<(), FrameError> {
        if self.words == 0 {
            return Err(FrameError::Empty { kind: self.kind });
        }
        if self.body_bytes() > bytes_max {
            let bytes = self.body_bytes();
            return Err(FrameError::TooLarge {
                kind: self.kind,
                bytes,
                max: bytes_max,
            });
        }
        Ok(())
    }
}

/// An invalid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The message has no body.
    #[error("a message of type {kind} without a body")]
    Empty {
        /// The type number.
        kind: u8,
    },
    /// The body is larger than the limit. No memory was allocated for it.
    #[error("a message of type {kind} with {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The type number.
        kind: u8,
        /// The size of the body.
        bytes: u64,
        /// The limit in force.
        max: u64,
    },
    /// The type or schema is unknown.
    #[error("a message of unknown type {kind}, schema {schema}")]
    Unknown {
        /// The type number.
        kind: u8,
        /// The schema number.
        schema: u8,
    },
    /// The first word is no known protocol version.
    #[error("unknown protocol version {0:#x}")]
    Handshake(u64),
}

/// Upper bounds for data from the network, and for what a session sends. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The body of a request. Servers crash or hang at 2 GiB, so [`Limits::REQUEST_BYTES_CEILING`]
    /// applies in addition.
    pub request_bytes_max: usize,
    /// The body of a reply other than a dump.
    pub reply_bytes_max: usize,
    /// The body of the reply to DUMP, which holds the whole database.
    pub dump_bytes_max: usize,
    /// The number of outstanding requests. A server stops reading while its replies are not read.
    pub requests_in_flight_max: usize,
    /// The size of all outstanding requests. A single larger request is allowed.
    pub bytes_in_flight_max: usize,
    /// The size of consecutive replies to abandoned requests that are read and dropped.
    pub drain_bytes_max: u64,
    /// The number of prepared statements.
    pub statements_max: usize,
    /// The text of a failure; the rest is cut off.
    pub failure_text_max: usize,
    /// The number of members in a reply to CLUSTER.
    pub servers_max: usize,
    /// The length of an address.
    pub address_bytes_max: usize,
}

impl Limits {
    /// The upper bound for `request_bytes_max`.
    pub const REQUEST_BYTES_CEILING: usize = 1 << 30;
    /// The largest number of columns that SQLite supports.
    pub const COLUMNS_MAX: usize = 32_767;
    /// The longest database name that servers accept.
    pub const DATABASE_NAME_MAX: usize = 504;
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 64 << 20,
            reply_bytes_max: 64 << 20,
            dump_bytes_max: 2 << 30,
            requests_in_flight_max: 512,
            bytes_in_flight_max: 256 << 10,
            drain_bytes_max: 256 << 20,
            statements_max: 1024,
            failure_text_max: 64 << 10,
            servers_max: 10_000,
            address_bytes_max: 256,
        }
    }
}
