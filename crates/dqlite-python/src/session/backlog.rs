//! The messages of a result that a blocking call had to read before its own reply.
//!
//! The messages stay encoded until their cursor asks for rows. A backlog above `max_buffered_bytes`
//! lies in a temporary file without a name. So a program can write while it iterates over a result
//! that does not fit into memory, as with `sqlite3`.

use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

use dqlite_proto::{DecodeError, Header, Response, RowsFrame};
use tempfile::SpooledTempFile;

/// A queue of ROWS messages.
pub(super) struct Backlog {
    file: SpooledTempFile,
    /// The offsets of the first message and of the end of the last message.
    start: u64,
    end: u64,
    /// The number of rows in all messages.
    pub(super) rows: usize,
}

impl Backlog {
    pub(super) fn new(max_memory_bytes: usize) -> Self {
        Self {
            file: SpooledTempFile::new(max_memory_bytes),
            start: 0,
            end: 0,
            rows: 0,
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Appends a message with this number of rows. After an error the earlier messages can still be
    /// read.
    pub(super) fn push(&mut self, frame: &RowsFrame, rows: usize) -> io::Result<()> {
        let mut record = Vec::from(rows.to_le_bytes());
        Response::Rows(frame.clone()).encode(&mut record);
        self.file.seek(SeekFrom::Start(self.end))?;
        self.file.write_all(&record)?;
        self.end += record.len() as u64;
        self.rows += rows;
        Ok(())
    }

    /// Removes the first message.
    pub(super) fn pop(&mut self) -> io::Result<RowsFrame> {
        let (mut rows, mut header) = ([0; _], [0; _]);
        self.file.seek(SeekFrom::Start(self.start))?;
        self.file.read_exact(&mut rows)?;
        self.file.read_exact(&mut header)?;
        let bytes = usize::try_from(Header::decode(header).body_bytes());
        let mut body = vec![0; bytes.map_err(io::Error::other)?];
        self.file.read_exact(&mut body)?;
        self.start += (rows.len() + header.len() + body.len()) as u64;
        self.rows -= usize::from_le_bytes(rows);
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
