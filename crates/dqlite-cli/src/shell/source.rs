//! The inputs of a script: texts of the command line, files and stdin, read piece by piece.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use super::split::{self, Kind, Next};
use crate::cli::failure::{Context as _, Failure, Result};
use crate::system;

const CHUNK_BYTES: usize = 64 << 10;
/// The protocol's limit for one statement.
const MAX_STATEMENT_BYTES: usize = 64 << 20;

/// An input with its name.
pub(crate) struct Source {
    name: String,
    reader: Reader,
    buffer: Vec<u8>,
    /// The offset of the first byte in the buffer that was not returned yet.
    at: usize,
    /// The position of that byte in the input.
    position: Position,
    /// The size of the rest when it was found incomplete.
    incomplete: usize,
    /// How long it took to find that.
    look_time: Duration,
    is_end: bool,
}

enum Reader {
    Text,
    File(File),
    Stdin,
}

/// A place in an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) line: u64,
    pub(crate) column: u64,
    pub(crate) offset: u64,
}

/// A statement or dot command with its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) kind: Kind,
    pub(crate) text: String,
    pub(crate) position: Position,
}

impl Source {
    /// A text of the command line.
    pub(crate) fn text(name: &str, text: &str) -> Self {
        let mut source = Self::new(name.to_owned(), Reader::Text);
        source.buffer = text.as_bytes().to_vec();
        source.is_end = true;
        source
    }

    /// A file, or stdin for `-`.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        if path.as_os_str() == "-" {
            return Ok(Self::new("stdin".to_owned(), Reader::Stdin));
        }
        let name = path.display().to_string();
        let wrong = |error: io::Error| Failure::usage(format!("cannot read {name}: {error}"));
        let file = File::open(path).map_err(wrong)?;
        if file.metadata().map_err(wrong)?.is_dir() {
            return Err(Failure::usage(format!(
                "cannot read {name}: it is a directory"
            )));
        }
        Ok(Self::new(name, Reader::File(file)))
    }

    const fn new(name: String, reader: Reader) -> Self {
        Self {
            name,
            reader,
            buffer: Vec::new(),
            at: 0,
            position: Position {
                line: 1,
                column: 1,
                offset: 0,
            },
            incomplete: 0,
            look_time: Duration::ZERO,
            is_end: false,
        }
    }

    /// Returns the next statement or dot command; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Piece>> {
        loop {
            let rest = self.buffer.get(self.at..).unwrap_or_default();
            // Each look reads the whole rest, so it is worth waiting until the rest has grown.
            let is_grown = rest.len() >= self.incomplete * 2 || !self.has_waiting_input();
            if self.is_end || is_grown {
                let started = Instant::now();
                match split::next(rest, self.is_end) {
                    Next::Piece { kind, start, end } => {
                        return self.take(kind, start, end).map(Some);
                    }
                    Next::Nothing if self.is_end => return Ok(None),
                    Next::More { start, open } if self.is_end => {
                        self.advance(start);
                        let (name, what) = (self.place(self.position), open.name());
                        let text = format!("{name}: the {what} that begins here does not end");
                        return Err(Failure::failed(text));
                    }
                    // At the end of the buffer, a comment may be incomplete, too.
                    Next::Nothing | Next::More { .. } => {
                        self.incomplete = rest.len();
                        self.look_time = started.elapsed();
                    }
                }
            }
            self.read()?;
        }
    }

    /// `FILE:LINE:COLUMN`
    pub(crate) fn place(&self, position: Position) -> String {
        format!("{}:{}:{}", self.name, position.line, position.column)
    }

    fn take(&mut self, kind: Kind, start: usize, end: usize) -> Result<Piece> {
        self.advance(start);
        let position = self.position;
        let bytes = self.buffer.get(self.at..self.at + (end - start));
        let bytes = bytes.unwrap_or_default().to_vec();
        self.advance(bytes.len());
        self.incomplete = 0;
        let text = String::from_utf8(bytes).map_err(|error| {
            let valid = u64::try_from(error.utf8_error().valid_up_to()).unwrap_or(u64::MAX);
            let (place, at) = (self.place(position), position.offset.saturating_add(valid));
            let text = format!("{place}: the byte at offset {at} is not UTF-8; nothing was sent");
            Failure::failed(text)
        })?;
        Ok(Piece {
            kind,
            text,
            position,
        })
    }

    /// Skips bytes and counts their lines.
    fn advance(&mut self, len: usize) {
        let skipped = self.buffer.get(self.at..self.at + len).unwrap_or_default();
        for byte in skipped {
            self.position.offset += 1;
            if *byte == b'\n' {
                self.position.line += 1;
                self.position.column = 1;
            } else if byte & 0xc0 != 0x80 {
                // The other bytes continue a character.
                self.position.column += 1;
            }
        }
        self.at += len;
    }

    fn read(&mut self) -> Result<()> {
        self.buffer.drain(..self.at);
        self.at = 0;
        if self.buffer.len() > MAX_STATEMENT_BYTES {
            let place = self.place(self.position);
            let text = format!("{place}: a statement of more than 64 MiB; nothing of it was sent");
            return Err(Failure::failed(text));
        }
        let len = self.buffer.len();
        self.buffer.resize(len + CHUNK_BYTES, 0);
        let free = self.buffer.get_mut(len..).unwrap_or_default();
        let read = match &mut self.reader {
            Reader::Text => Ok(0),
            Reader::File(file) => file.read(free),
            Reader::Stdin => io::stdin().lock().read(free),
        };
        let read = read.context(format_args!("read {}", self.name))?;
        self.buffer.truncate(len + read);
        self.is_end = read == 0;
        Ok(())
    }

    /// Returns true if a read would not wait for longer than another look takes. A pipe is empty
    /// for a moment after each read, and a look at each such moment would take quadratic time.
    fn has_waiting_input(&self) -> bool {
        !matches!(self.reader, Reader::Stdin) || system::has_waiting_stdin(self.look_time)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn pieces_have_their_position() {
        let mut source = Source::text("-e", "SELECT 1;\n  SELECT 'ü' ;.quit");
        let mut next = || source.next().unwrap().unwrap();
        assert_eq!(next().text, "SELECT 1;");
        let second = next();
        assert_eq!((second.position.line, second.position.column), (2, 3));
        let third = next();
        assert_eq!((third.kind, third.position.column), (Kind::Command, 15));
        assert!(source.next().unwrap().is_none());
    }

    #[test]
    fn long_files_are_read_in_chunks() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let long = format!("SELECT '{}';\n", "x;".repeat(CHUNK_BYTES * 2));
        write!(file, "{long}{long}SELECT 3").unwrap();
        let mut source = Source::open(file.path()).unwrap();
        let mut texts = Vec::new();
        while let Some(piece) = source.next().unwrap() {
            texts.push((piece.position.line, piece.text.len()));
        }
        assert_eq!(texts, [(1, long.len() - 1), (2, long.len() - 1), (3, 8)]);
    }

    #[test]
    fn damaged_text_is_reported_with_its_place() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"SELECT 1;\nSELECT '\xff';").unwrap();
        let mut source = Source::open(file.path()).unwrap();
        source.next().unwrap();
        let error = source.next().unwrap_err().to_string();
        assert!(
            error.contains(":2:1: the byte at offset 18 is not UTF-8"),
            "{error}"
        );
        let error = Source::text("-e", "SELECT 1;\n SELECT 'x").next();
        assert!(error.is_ok());
        let mut source = Source::text("-e", "\n SELECT 'x");
        let error = source.next().unwrap_err().to_string();
        assert!(error.starts_with("-e:2:2: the text in quotes"), "{error}");
    }
}
