//! Splits a stream into messages. Each size is checked before memory is taken for it.

use std::io::{self, ErrorKind, Read};
use std::mem;

use super::{APPEND_ENTRIES, MAX_DATA_BYTES, Message, PREAMBLE_BYTES, TIMEOUT_NOW, data_bytes};
use crate::encoding::{take_words, to_usize};

/// The limit of libdqlite.
const MAX_HEADER_BYTES: u64 = 4 << 20;

/// The bytes of one message.
#[derive(Debug, Default)]
pub struct Frame {
    kind: u16,
    /// Where the message begins in its stream.
    offset: u64,
    header: Vec<u8>,
    data: Vec<u8>,
}

/// The state of an incoming stream.
#[derive(Debug)]
pub struct Decoder {
    /// The part of the message that is arriving.
    part: Part,
    /// The bytes of that part that have arrived.
    filled: usize,
    preamble: [u8; PREAMBLE_BYTES],
    frame: Frame,
    allocate: fn(usize) -> Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Part {
    /// The kind of the message, and the size of its header.
    Preamble,
    Header,
    Data,
}

impl Frame {
    /// Decodes the message. After an error the stream can still be used.
    pub fn message(&self) -> io::Result<Message<'_>> {
        let decoded = Message::decode(self.kind, &self.header, &self.data);
        decoded.ok_or_else(|| self.error("has impossible numbers"))
    }

    /// The data after the header.
    pub fn into_data(self) -> Vec<u8> {
        self.data
    }

    fn error(&self, what: &str) -> io::Error {
        let Self { kind, offset, .. } = self;
        let text = format!("the message of kind {kind} at byte {offset} {what}");
        io::Error::new(ErrorKind::InvalidData, text)
    }
}

impl Decoder {
    /// `allocate` returns this many zeros for the data of a message. Zeros take no memory until the
    /// data arrives.
    pub fn new(allocate: fn(usize) -> Vec<u8>) -> Self {
        Self {
            part: Part::Preamble,
            filled: 0,
            preamble: [0; _],
            frame: Frame::default(),
            allocate,
        }
    }

    /// Reads once, and returns the message that this completes. The error `InvalidData` means that
    /// the stream has no raft messages, and `UnexpectedEof` that it has ended.
    pub fn read(&mut self, stream: &mut impl Read) -> io::Result<Option<Frame>> {
        let buffer = match self.part {
            Part::Preamble => &mut self.preamble[..],
            Part::Header => &mut self.frame.header,
            Part::Data => &mut self.frame.data,
        };

        let read = stream.read(&mut buffer[self.filled..])?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.filled += read;
        if self.filled < buffer.len() {
            return Ok(None);
        }

        self.part = match self.part {
            Part::Preamble => self.begin_header()?,
            Part::Header => self.begin_data()?,
            Part::Data => Part::Preamble,
        };
        self.filled = 0;

        match self.part {
            Part::Preamble => Ok(Some(self.take_frame())),
            Part::Header | Part::Data => Ok(None),
        }
    }

    /// Checks the preamble, and takes memory for the header.
    fn begin_header(&mut self) -> io::Result<Part> {
        let [_, bytes] = take_words(&mut &self.preamble[..]).expect("a preamble has two words");

        // Libdqlite reserves the other bytes of the first word.
        self.frame.kind = u16::from_le_bytes([self.preamble[0], self.preamble[1]]);
        if !(APPEND_ENTRIES..=TIMEOUT_NOW).contains(&self.frame.kind) {
            return Err(self.frame.error("is unknown"));
        }

        if !(1..=MAX_HEADER_BYTES).contains(&bytes) {
            return Err(self.frame.error(&format!("has a header of {bytes} bytes")));
        }

        self.frame.header = vec![0; to_usize(bytes)];
        Ok(Part::Header)
    }

    /// Takes memory for the data that the header announces, if it announces any.
    fn begin_data(&mut self) -> io::Result<Part> {
        let Some(bytes) = data_bytes(self.frame.kind, &self.frame.header) else {
            return Err(self.frame.error("has an incomplete header"));
        };
        if bytes > MAX_DATA_BYTES {
            return Err(self.frame.error(&format!("has {bytes} bytes of data")));
        }

        // A read into an empty buffer would look like the end of the stream.
        if bytes == 0 {
            return Ok(Part::Preamble);
        }

        self.frame.data = (self.allocate)(to_usize(bytes));
        Ok(Part::Data)
    }

    /// Returns the complete message, and begins the next one after it.
    fn take_frame(&mut self) -> Frame {
        let frame = mem::take(&mut self.frame);

        let bytes = self.preamble.len() + frame.header.len() + frame.data.len();
        self.frame.offset = frame.offset + bytes as u64;
        frame
    }
}
