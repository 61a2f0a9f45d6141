//! Text files in any encoding, as UTF-8.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use memchr::memchr2_iter;

use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::file::input::Input;

const CHUNK_BYTES: usize = 64 << 10;

/// The encoding of a file: that of its byte order mark, else the named one, else UTF-8.
pub(super) fn encoding_of(input: &Input, name: Option<&str>) -> Result<&'static Encoding> {
    let named = name.map(named).transpose()?;
    let (start, encoding, _) = named.unwrap_or(UTF_8).decode(&input.start);

    let is_confirmed = named == Some(UTF_8) && encoding == UTF_8;
    if has_wide_characters(&start) && !is_confirmed {
        return Err(Failure::damaged(
            "line 1: the text has NUL characters. If it is UTF-16 without a byte order mark, add \
             --encoding utf-16le or utf-16be. If it is UTF-32, save it as UTF-8. If they belong to \
             its values, add --encoding utf-8",
        ));
    }

    // ISO-2022-JP is valid UTF-8, too. This sequence begins its Japanese characters.
    if named.is_none() && start.contains("\x1b$B") {
        return Err(Failure::damaged(
            "the text has the escape sequences of ISO-2022-JP. Add --encoding iso-2022-jp. If they \
             belong to its values, add --encoding utf-8",
        ));
    }
    Ok(encoding)
}

/// The first characters of a file, which may be no text at all.
pub(super) fn start_of(input: &Input, name: Option<&str>) -> Result<String> {
    let (start, ..) = name.map_or(Ok(UTF_8), named)?.decode(&input.start);
    Ok(start.into_owned())
}

/// UTF-16 without a mark can be valid UTF-8. It then has a NUL in its first line, or after each
/// line end. A NUL in another place is part of a value, and exports write such values.
fn has_wide_characters(start: &str) -> bool {
    match start.split_once('\n') {
        Some((first, rest)) => {
            first.contains('\0') || rest.split('\n').all(|line| line.starts_with('\0'))
        }
        None => start.contains('\0'),
    }
}

fn named(name: &str) -> Result<&'static Encoding> {
    let unknown = || Failure::usage(format!("unknown encoding {name:?}; windows-1252 is one"));
    Encoding::for_label_no_replacement(name.as_bytes()).ok_or_else(unknown)
}

/// Reads a file as UTF-8.
pub(super) struct TextReader {
    file: BufReader<File>,
    /// `None` after the end.
    decoder: Option<Decoder>,
    text: String,
    consumed: usize,
    /// The bytes of the file that are decoded.
    decoded: u64,
    line: LineCounter,
}

impl TextReader {
    pub(super) fn open(input: &Input, encoding: &'static Encoding) -> Result<Self> {
        Ok(Self {
            file: BufReader::with_capacity(CHUNK_BYTES, File::open(&input.path)?),
            decoder: Some(encoding.new_decoder_with_bom_removal()),
            text: String::with_capacity(CHUNK_BYTES),
            consumed: 0,
            decoded: 0,
            line: LineCounter::default(),
        })
    }

    /// Passes on the whole text.
    pub(super) fn each_piece(
        mut self,
        progress: &mut Progress,
        mut each: impl FnMut(&str) -> Result<()>,
    ) -> Result<()> {
        while self.decoder.is_some() {
            let before = self.decoded;
            self.decode().map_err(read_failure)?;
            each(&self.text)?;
            progress.add(self.decoded - before);
        }
        Ok(())
    }

    /// Replaces the text by the next piece, which can be empty.
    fn decode(&mut self) -> io::Result<()> {
        self.text.clear();
        self.consumed = 0;
        let Some(decoder) = &mut self.decoder else {
            return Ok(());
        };
        let bytes = self.file.fill_buf()?;
        let is_last = bytes.is_empty();
        let (result, read) =
            decoder.decode_to_string_without_replacement(bytes, &mut self.text, is_last);
        self.file.consume(read);
        self.decoded += read as u64;
        self.line.add(&self.text);

        if let DecoderResult::Malformed(..) = result {
            let (line, name) = (self.line.ends + 1, decoder.encoding().name());
            let text = format!(
                "line {line}: the text is not {name}. Correct that line, or name the encoding of \
                 the file, such as --encoding windows-1252. A byte order mark overrides that option"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if is_last {
            self.decoder = None;
        }
        Ok(())
    }
}

/// Counts the ends of lines: LF, CR, or CR LF, which two pieces of a text can share.
#[derive(Default)]
struct LineCounter {
    ends: u64,
    last_byte: u8,
}

impl LineCounter {
    fn add(&mut self, piece: &str) {
        let bytes = piece.as_bytes();
        for at in memchr2_iter(b'\r', b'\n', bytes) {
            let before = if at == 0 {
                self.last_byte
            } else {
                bytes[at - 1]
            };
            self.ends += u64::from([before, bytes[at]] != *b"\r\n");
        }
        self.last_byte = bytes.last().copied().unwrap_or(self.last_byte);
    }
}

/// Converts an error of a [`TextReader`]. Text that is not in its encoding counts as a bad row.
pub(super) fn read_failure(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::damaged(error),
        _ => error.into(),
    }
}

impl BufRead for TextReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() && self.decoder.is_some() {
            self.decode()?;
        }
        Ok(&self.text.as_bytes()[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

impl Read for TextReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(buffer)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_begins_with_nul_is_no_sign_of_utf16() {
        assert!(!has_wide_characters("v\n\0\n"));
        assert!(has_wide_characters("8\x04\n\x000\x04\n\0"));
    }

    #[test]
    fn line_end_in_two_pieces_counts_once() {
        let mut line = LineCounter::default();
        for piece in ["a\r", "", "\nb\n\n", "c\rd\r\ne"] {
            line.add(piece);
        }
        assert_eq!(line.ends, 5);
    }
}
