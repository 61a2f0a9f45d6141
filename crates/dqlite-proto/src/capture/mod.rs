//! Splits the captured bytes of one direction of a connection into messages.
//!
//! Unlike a [`Session`](crate::Session), which stops at the first malformed message, this reports
//! the error and continues with the next message.

mod message;

use std::sync::Arc;

use bytes::Bytes;

use crate::LogPosition;
use crate::encoding::WORD;
use crate::error::ProtocolError;
use crate::framing::{FrameError, HANDSHAKE, HANDSHAKE_LEGACY, Header, Limits};
use crate::function::Call;
use crate::message::{DecodeContext, Request, RequestKind, Response, ResponseKind};
use crate::rows::Columns;
use crate::session_state::SessionState;

pub use message::{Message, Part};

/// The direction of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client: a handshake word, then requests.
    Requests,
    /// From the server: replies.
    Replies,
}

impl Direction {
    /// Guesses the direction from the first word: no valid reply begins like a handshake.
    pub fn guess(capture: &[u8]) -> Self {
        match word(capture).map(u64::from_le_bytes) {
            Some(HANDSHAKE | HANDSHAKE_LEGACY) => Self::Requests,
            _ => Self::Replies,
        }
    }
}

/// One item of a capture.
#[derive(Debug)]
pub(crate) enum CaptureItem<'a> {
    /// The first word of a client: the protocol version.
    Handshake(u64),
    /// A request.
    Request(Header, Request<'a>),
    /// A reply. Its rows are not checked yet.
    Reply(Header, Response),
    /// The reply to POSITION.
    LogPosition(LogPosition),
    /// A call of a function in the client.
    Call(Call),
    /// The state of a session.
    SessionState(SessionState),
    /// A complete message that is malformed.
    Malformed {
        /// Its name, or its number if it has none.
        name: String,
        /// Its header.
        header: Header,
        /// The problem.
        error: String,
    },
    /// The capture ends inside a message.
    Cut {
        /// Name and schema of the message, if its header is there.
        message: Option<(String, u8)>,
        /// The number of bytes in the capture.
        bytes: usize,
        /// The size of the whole message.
        whole: usize,
    },
    /// An invalid header. The next message cannot be found.
    Stopped(FrameError),
}

/// A position in a capture.
#[derive(Clone, Debug)]
pub struct CaptureReader {
    direction: Direction,
    at: usize,
    columns: Option<Arc<Columns>>,
}

impl CaptureReader {
    /// Starts at the first byte.
    pub const fn new(direction: Direction) -> Self {
        Self {
            direction,
            at: 0,
            columns: None,
        }
    }

    /// Returns the next message; `None` at the end. `capture` must be the same in each call.
    pub fn next_message<'a>(&mut self, capture: &'a Bytes) -> Option<Message<'a>> {
        let at = self.at;
        let rest = capture.get(at..).filter(|rest| !rest.is_empty())?;
        let (bytes, item) = self.found(capture, rest);
        self.at = at.saturating_add(bytes);
        Some(Message { at, item })
    }

    /// Returns the first item of `rest` and its length.
    fn found<'a>(&mut self, capture: &Bytes, rest: &'a [u8]) -> (usize, CaptureItem<'a>) {
        let cut = |message, whole| {
            let bytes = rest.len();
            let found = CaptureItem::Cut {
                message,
                bytes,
                whole,
            };
            (bytes, found)
        };
        let Some(first) = word(rest) else {
            return cut(None, WORD);
        };
        if self.at == 0
            && self.direction == Direction::Requests
            && let Some(version) = handshake(rest)
        {
            return (WORD, CaptureItem::Handshake(version));
        }
        let header = Header::decode(first);
        if let Err(error) = header.check(u64::from(u32::MAX)) {
            return (rest.len(), CaptureItem::Stopped(error));
        }
        let name = match self.direction {
            Direction::Requests => RequestKind(header.kind).to_string(),
            Direction::Replies => ResponseKind(header.kind).to_string(),
        };
        let whole = usize::try_from(header.body_bytes())
            .unwrap_or(usize::MAX)
            .saturating_add(WORD);
        let Some(body) = rest.get(WORD..whole) else {
            return cut(Some((name, header.schema)), whole);
        };
        let read = match self.direction {
            Direction::Requests => Request::decode(header, body)
                .map(|request| CaptureItem::Request(header, request))
                .map_err(|error| error.to_string()),
            Direction::Replies => self
                .reply(header, &capture.slice_ref(body))
                .map_err(|error| match error {
                    ProtocolError::Malformed { error, .. } => error.to_string(),
                    error => error.to_string(),
                }),
        };
        let found = read.unwrap_or_else(|error| CaptureItem::Malformed {
            name,
            header,
            error,
        });
        (whole, found)
    }

    fn reply(
        &mut self,
        header: Header,
        body: &Bytes,
    ) -> Result<CaptureItem<'static>, ProtocolError> {
        match ResponseKind(header.kind) {
            ResponseKind::LOG_POSITION => {
                LogPosition::decode(header, body).map(CaptureItem::LogPosition)
            }
            ResponseKind::SESSION_STATE => {
                SessionState::decode(header, body).map(CaptureItem::SessionState)
            }
            kind @ ResponseKind::CALL if header.schema == 0 => match Call::decode(body) {
                Ok(call) => Ok(CaptureItem::Call(call)),
                Err(error) => Err(ProtocolError::Malformed { kind, error }),
            },
            _ => Ok(CaptureItem::Reply(header, self.response(header, body)?)),
        }
    }

    fn response(&mut self, header: Header, body: &Bytes) -> Result<Response, ProtocolError> {
        let limits = Limits {
            reply_bytes_max: usize::MAX,
            dump_bytes_max: usize::MAX,
            ..Limits::default()
        };
        let usual = DecodeContext {
            known: self.columns.as_ref(),
            ..DecodeContext::new(&limits)
        };
        // Two replies have two forms that depend on the request. The usual form is tried first.
        let other = DecodeContext {
            legacy: true,
            roles: false,
            ..usual
        };
        let response = Response::decode(header, body, &usual)
            .or_else(|error| Response::decode(header, body, &other).map_err(|_| error))?;
        if let Response::Rows(frame) = &response {
            self.columns = Some(Arc::clone(frame.columns()));
        }
        Ok(response)
    }
}

/// Returns the protocol version. A capture that begins with LEADER looks like version 1, but the
/// zero word after it cannot be the header of a message.
fn handshake(capture: &[u8]) -> Option<u64> {
    let version = u64::from_le_bytes(word(capture)?);
    let next = capture.get(WORD..).and_then(word);
    let is_leader = version == HANDSHAKE && next == Some([0; WORD]);
    (matches!(version, HANDSHAKE | HANDSHAKE_LEGACY) && !is_leader).then_some(version)
}

fn word(bytes: &[u8]) -> Option<[u8; WORD]> {
    bytes.first_chunk::<WORD>().copied()
}
