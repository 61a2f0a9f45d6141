//! The reply to POSITION, which only our nodes send.

use std::time::Duration;

use crate::encoding::{self, Reader};
use crate::error::ProtocolError;
use crate::framing::{FrameError, Header};
use crate::message::ResponseKind;

/// How far a node has come in the raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The node has applied all that was committed up to here.
    pub index: u64,
    /// It has also applied all that was committed longer ago than this; `u64::MAX` if unknown.
    pub age_ms: u64,
    /// Its raft term, for other nodes.
    pub term: u64,
    /// The end of its log, for other nodes.
    pub log_end: u64,
}

impl LogPosition {
    /// How old the answers of the node may be; `None` if it does not know.
    pub fn age(&self) -> Option<Duration> {
        (self.age_ms != u64::MAX).then(|| Duration::from_millis(self.age_ms))
    }

    /// The fields with their names, in the order of the protocol.
    pub const fn fields(&self) -> [(&'static str, u64); 4] {
        [
            ("index", self.index),
            ("age_ms", self.age_ms),
            ("term", self.term),
            ("log_end", self.log_end),
        ]
    }

    /// Decodes a complete reply. Additional words are ignored.
    pub fn decode(header: Header, body: &[u8]) -> Result<Self, ProtocolError> {
        let Header { kind, schema, .. } = header;
        if (ResponseKind(kind), schema) != (ResponseKind::LOG_POSITION, 0) {
            return Err(FrameError::Unknown { kind, schema }.into());
        }
        let (kind, mut reader) = (ResponseKind(kind), Reader::new(body));
        let mut number = || {
            reader
                .u64()
                .map_err(|error| ProtocolError::Malformed { kind, error })
        };
        Ok(Self {
            index: number()?,
            age_ms: number()?,
            term: number()?,
            log_end: number()?,
        })
    }

    /// The whole message.
    pub fn to_message(&self) -> Vec<u8> {
        let header = Header {
            words: 4,
            kind: ResponseKind::LOG_POSITION.0,
            schema: 0,
        };
        let mut message = header.encode().to_vec();
        for (_, number) in self.fields() {
            encoding::put_u64(&mut message, number);
        }
        message
    }
}
