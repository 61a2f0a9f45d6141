//! The messages of a result that a blocking call had to read before its own reply.
//!
//! The messages stay encoded until their cursor asks for rows. A backlog above `max_buffered_bytes`
//! lies in a temporary file without a name. So a program can write while it iterates over a result
//! that does not fit into memory, as with `sqlite3`.
//!
//! A program may store these rows again, and a disk can return other bytes without an error. So
//! memory keeps the size and the checksum of each message.

use std::collections::VecDeque;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

use dqlite_proto::{DecodeError, Response, RowsFrame};
use tempfile::SpooledTempFile;

const HEADER_BYTES: usize = 8;

/// A queue of ROWS messages.
pub(super) struct Backlog {
    file: SpooledTempFile,
    /// The offsets of the first message and of the end of the last message.
    start: u64,
    end: u64,
    messages: VecDeque<Message>,
    /// The number of rows in all messages.
    pub(super) rows: usize,
}

/// What memory keeps of a message.
#[derive(Clone, Copy)]
struct Message {
    body_bytes: usize,
    rows: usize,
    checksum: u32,
}

impl Backlog {
    pub(super) fn new(max_memory_bytes: usize) -> Self {
        Self {
            file: SpooledTempFile::new(max_memory_bytes),
            start: 0,
            end: 0,
            messages: VecDeque::new(),
            rows: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Appends a message with this number of rows. After an error the earlier messages can still be
    /// read.
    pub(super) fn push(&mut self, frame: &RowsFrame, rows: usize) -> io::Result<()> {
        let mut encoded = Vec::new();
        Response::Rows(frame.clone()).encode(&mut encoded);
        let body = &encoded[HEADER_BYTES..];

        self.file.seek(SeekFrom::Start(self.end))?;
        self.file.write_all(body)?;

        self.end += body.len() as u64;
        self.rows += rows;
        self.messages.push_back(Message {
            body_bytes: body.len(),
            rows,
            checksum: crc32fast::hash(body),
        });
        Ok(())
    }

    /// Removes the first message.
    pub(super) fn pop(&mut self) -> io::Result<RowsFrame> {
        let message = *self.messages.front().ok_or(io::ErrorKind::UnexpectedEof)?;

        let mut body = vec![0; message.body_bytes];
        self.file.seek(SeekFrom::Start(self.start))?;
        self.file.read_exact(&mut body)?;
        if crc32fast::hash(&body) != message.checksum {
            let text = "the disk has returned other bytes than those that were written";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        self.messages.pop_front();
        self.start += body.len() as u64;
        self.rows -= message.rows;
        RowsFrame::decode(&body.into(), None, None).map_err(io::Error::other)
    }
}

/// Checks the rows of a message and returns their number.
pub(super) fn count_rows(frame: &RowsFrame) -> Result<usize, DecodeError> {
    let (mut cursor, mut rows) = (frame.rows(), 0);
    while cursor.next_row()?.is_some() {
        rows += 1;
    }
    Ok(rows)
}
