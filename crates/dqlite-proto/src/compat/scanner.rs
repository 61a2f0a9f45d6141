//! Splits a stream that arrives in pieces into messages.

use crate::encoding::WORD;
use crate::framing::{FrameError, HANDSHAKE, HANDSHAKE_LEGACY, Header};

/// Splits a stream into messages without storing them. It works in both directions.
///
/// Pass the bytes as they arrive: [`next`](Self::next) takes one piece after another from the front
/// of the input. A header may arrive in two parts.
#[derive(Clone, Debug)]
pub struct Scanner {
    state: ScannerState,
    word: [u8; WORD],
    filled: usize,
    bytes_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScannerState {
    Handshake,
    Header,
    Body { left: u64 },
}

/// One piece of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// The first word of a client: the protocol version.
    Handshake(u64),
    /// The header of the next message.
    Header(Header),
    /// A part of the body.
    Body {
        /// The bytes, at least one.
        bytes: &'a [u8],
        /// True if these bytes complete the message.
        last: bool,
    },
}

impl Scanner {
    /// Reads from a client: a handshake word, then requests of at most `bytes_max`.
    pub const fn requests(bytes_max: u64) -> Self {
        Self {
            state: ScannerState::Handshake,
            word: [0; WORD],
            filled: 0,
            bytes_max,
        }
    }

    /// Reads from a server: replies of at most `bytes_max`.
    pub const fn replies(bytes_max: u64) -> Self {
        Self {
            state: ScannerState::Header,
            word: [0; WORD],
            filled: 0,
            bytes_max,
        }
    }

    /// Returns true between two messages.
    pub fn is_between_messages(&self) -> bool {
        self.filled == 0 && self.state == ScannerState::Header
    }

    /// Takes the next piece from the front of `input`; `None` if more bytes are needed.
    ///
    /// After an error the stream cannot be split any further.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Piece<'a>>, FrameError> {
        if let ScannerState::Body { left } = self.state {
            return Ok(self.body(left, input));
        }
        let Some(word) = self.whole_word(input) else {
            return Ok(None);
        };
        if self.state == ScannerState::Handshake {
            let version = u64::from_le_bytes(word);
            if version != HANDSHAKE && version != HANDSHAKE_LEGACY {
                return Err(FrameError::Handshake(version));
            }
            self.state = ScannerState::Header;
            return Ok(Some(Piece::Handshake(version)));
        }
        let header = Header::decode(word);
        header.check(self.bytes_max)?;
        self.state = ScannerState::Body {
            left: header.body_bytes(),
        };
        Ok(Some(Piece::Header(header)))
    }

    fn body<'a>(&mut self, left: u64, input: &mut &'a [u8]) -> Option<Piece<'a>> {
        if input.is_empty() {
            return None;
        }
        let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
        let (bytes, rest) = input.split_at_checked(wanted)?;
        *input = rest;
        let left = left.saturating_sub(bytes.len() as u64);
        let last = left == 0;
        self.state = if last {
            ScannerState::Header
        } else {
            ScannerState::Body { left }
        };
        Some(Piece::Body { bytes, last })
    }

    fn whole_word(&mut self, input: &mut &[u8]) -> Option<[u8; WORD]> {
        let space = self.word.get_mut(self.filled..)?;
        let wanted = space.len().min(input.len());
        let (head, rest) = input.split_at_checked(wanted)?;
        space.get_mut(..wanted)?.copy_from_slice(head);
        *input = rest;
        self.filled = self.filled.saturating_add(wanted);
        if self.filled < WORD {
            return None;
        }
        self.filled = 0;
        Some(self.word)
    }
}
