//! Features of our gateway beyond the protocol. Other clients do not see them.
//!
//! A server answers CLIENT with WELCOME, whose only number is a heartbeat time that clients ignore.
//! Upstream servers send 15000. Our gateway sends the same in the lower half, and a mark and its
//! capabilities in the upper half:
//!
//! ```text
//!  63           48 47           32 31                            0
//! +---------------+---------------+-------------------------------+
//! |    0x6471     |  capabilities |   heartbeat time in ms        |
//! +---------------+---------------+-------------------------------+
//! ```
//!
//! The flags of an OPEN and the id of a CLIENT, which upstream servers ignore, have the same form.

use crate::message::Request;

/// The heartbeat time of every server.
pub const HEARTBEAT_MS: u32 = 15_000;

const MARK: u64 = 0x6471;
const INTERRUPT: u16 = 1;
const FILES: u16 = 2;
const BATCHES: u16 = 4;
const LOCAL_READS: u16 = 8;
const BARRIERS: u16 = 16;
const STATUS: u16 = 32;

/// The features of a server beyond the protocol. [`supports`](Self::supports) answers for any
/// request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Capabilities(pub(crate) u16);

impl Capabilities {
    /// The features of our gateway.
    pub const OURS: Self = Self(INTERRUPT | FILES | BATCHES);

    /// Decodes the number of a WELCOME. An upstream server has no features.
    ///
    /// ```
    /// use dqlite_proto::Capabilities;
    /// assert!(!Capabilities::from_welcome(15_000).interrupts());
    /// assert!(Capabilities::from_welcome(Capabilities::OURS.to_welcome()).interrupts());
    /// ```
    pub const fn from_welcome(heartbeat: u64) -> Self {
        let [_, _, _, _, low, high, ..] = heartbeat.to_le_bytes();
        if heartbeat >> 48 == MARK {
            Self(u16::from_le_bytes([low, high]))
        } else {
            Self(0)
        }
    }

    /// The same features without BATCH requests.
    #[must_use]
    pub const fn without_batches(self) -> Self {
        Self(self.0 & !BATCHES)
    }

    /// The same features without the copying of files.
    #[must_use]
    pub const fn without_files(self) -> Self {
        Self(self.0 & !FILES)
    }

    /// The same features, and BARRIER requests.
    #[must_use]
    pub const fn with_barriers(self) -> Self {
        Self(self.0 | BARRIERS)
    }

    /// Returns true if the server answers BARRIER requests.
    pub const fn has_barriers(self) -> bool {
        self.0 & BARRIERS != 0
    }

    /// The same features, and STATUS requests.
    #[must_use]
    pub const fn with_status(self) -> Self {
        Self(self.0 | STATUS)
    }

    /// Returns true if the server answers STATUS requests.
    pub const fn has_status(self) -> bool {
        self.0 & STATUS != 0
    }

    /// The number for a WELCOME.
    pub const fn to_welcome(self) -> u64 {
        mark(self.0, HEARTBEAT_MS)
    }

    /// The same features, and local reads.
    #[must_use]
    pub const fn with_local_reads(self) -> Self {
        Self(self.0 | LOCAL_READS)
    }

    /// Returns true if INTERRUPT ends the statements that were sent before it. Each of them is
    /// answered in its order, and INTERRUPT after them.
    pub const fn interrupts(self) -> bool {
        self.0 & INTERRUPT != 0
    }

    /// Returns true if the server sends the files of its data to other nodes.
    pub const fn sends_files(self) -> bool {
        self.0 & FILES != 0
    }

    /// Returns true if the server runs BATCH requests.
    pub const fn runs_batches(self) -> bool {
        self.0 & BATCHES != 0
    }

    /// Returns true if the server opens databases with [`LOCAL_SESSION`] and
    /// answers POSITION.
    pub const fn reads_locally(self) -> bool {
        self.0 & LOCAL_READS != 0
    }
}

/// The flags of an OPEN whose connection reads the memory of the node that it leads to, whether or
/// not this node leads. It cannot write.
pub const LOCAL_SESSION: u64 = mark(LOCAL_READS, 0);

impl<'a> Request<'a> {
    /// OPEN for local reads.
    pub const fn open_locally(name: &'a str) -> Self {
        Self::Open {
            name,
            flags: LOCAL_SESSION,
            vfs: "",
        }
    }
}

/// The id of a CLIENT that understands text with a length. Other clients get text up to its first
/// NUL.
pub const SIZED_TEXT_CLIENT: u64 = mark(1, 0);

const fn mark(features: u16, number: u32) -> u64 {
    MARK << 48 | (features as u64) << 32 | number as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_need_the_mark() {
        assert_eq!(Capabilities::from_welcome(u64::MAX), Capabilities(0));
        assert_eq!(Capabilities::from_welcome(0), Capabilities(0));
        let unknown = Capabilities(0xfffe);
        assert_eq!(Capabilities::from_welcome(unknown.to_welcome()), unknown);
        assert!(!unknown.interrupts());
        assert!(!Capabilities::OURS.reads_locally());
        assert!(Capabilities::OURS.with_local_reads().reads_locally());
    }
}
