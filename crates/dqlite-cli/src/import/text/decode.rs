//! Text files in any encoding, as UTF-8.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::file::input::Input;

const CHUNK_BYTES: usize = 64 << 10;
/// A longer line is examined in parts. A file whose lines end with CR would be one line.
const MAX_LINE_BYTES: u64 = 16 << 20;
const ESCAPE: char = '\x1b';
/// Signs of windows-1252 that are letters in related encodings: € £ ¥ ³ ¹ ¼ ½ ¾.
const SIGNS: &[u8] = b"\x80\xa3\xa5\xb3\xb9\xbc\xbd\xbe";

pub(super) fn named(name: &str) -> Result<&'static Encoding> {
    let unknown = || Failure::usage(format!("unknown encoding {name:?}; windows-1252 is one"));
    Encoding::for_label(name.as_bytes()).ok_or_else(unknown)
}

/// The encoding of formats that are meant to be Unicode.
pub(super) fn named_or_unicode(input: &Input, name: Option<&str>) -> Result<&'static Encoding> {
    name.map_or_else(|| Ok(unicode(&input.start)), named)
}

/// Recognizes UTF-16: by its byte order mark, or because every second byte of most texts is 0.
pub(super) fn unicode(start: &[u8]) -> &'static Encoding {
    let zeros = |offset| {
        start
            .iter()
            .skip(offset)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    let many = start.len() / 4;
    match (Encoding::for_bom(start), zeros(0) > many, zeros(1) > many) {
        (Some((encoding, _)), ..) => encoding,
        (None, true, false) => UTF_16BE,
        (None, false, true) => UTF_16LE,
        _ => UTF_8,
    }
}

/// Finds the encoding from the bytes of the whole file.
pub(super) fn detect(input: &Input) -> Result<&'static Encoding> {
    if input.start.starts_with(b"\xff\xfe\0\0") || input.start.starts_with(b"\0\0\xfe\xff") {
        return Err(Failure::damaged(
            "the text is UTF-32; save it as UTF-8 or UTF-16",
        ));
    }
    let encoding = unicode(&input.start);
    if encoding != UTF_8 || Encoding::for_bom(&input.start).is_some() {
        return Ok(encoding);
    }
    if is_plain_utf8(input)? {
        return Ok(UTF_8);
    }

    let mut evidence = Evidence::new();
    let (mut lines, mut line) = (BufReader::new(File::open(&input.path)?), Vec::new());
    while lines
        .by_ref()
        .take(MAX_LINE_BYTES)
        .read_until(b'\n', &mut line)?
        > 0
    {
        evidence.see(&line);
        line.clear();
    }
    Ok(evidence.guess())
}

/// Returns true if the file is valid UTF-8 without escapes, with which ISO-2022-JP is valid, too.
/// The detector would find the same, but it scores each byte for each of its encodings.
fn is_plain_utf8(input: &Input) -> Result<bool> {
    let mut reader = TextReader::open(input, UTF_8)?;
    while reader.decoder.is_some() {
        match reader.decode() {
            Ok(()) if !reader.text.contains(ESCAPE) => {}
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error.into()),
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Names an encoding, with a line in which the user can see whether it is right.
pub(super) fn describe(input: &Input, encoding: &'static Encoding, sample: &str) -> String {
    let said = format!("{input} is read as {}", encoding.name());
    let word = sample
        .split([' ', ',', ';', '\t', '\r', '\n'])
        .find(|word| !word.is_ascii());
    match word.filter(|_| encoding != UTF_16LE && encoding != UTF_16BE) {
        Some(word) => format!("{said}, as in \"{word:.40}\"; --encoding names another one"),
        None => said,
    }
}

/// What the bytes of a file without a byte order mark show.
struct Evidence {
    detector: EncodingDetector,
    /// Characters of several bytes that are valid UTF-8, and sequences that are not.
    valid: usize,
    invalid: usize,
    signs: BTreeSet<u8>,
    /// True if there are other bytes beyond ASCII.
    has_letters: bool,
}

impl Evidence {
    fn new() -> Self {
        let detector = EncodingDetector::new(Iso2022JpDetection::Allow);
        Self {
            detector,
            valid: 0,
            invalid: 0,
            signs: BTreeSet::new(),
            has_letters: false,
        }
    }

    fn see(&mut self, line: &[u8]) {
        self.detector.feed(line, false);
        if line.is_ascii() {
            return;
        }
        for chunk in line.utf8_chunks() {
            self.valid += chunk
                .valid()
                .chars()
                .filter(|char| !char.is_ascii())
                .count();
            self.invalid += usize::from(!chunk.invalid().is_empty());
        }
        for (at, byte) in line.iter().enumerate().filter(|(_, byte)| !byte.is_ascii()) {
            if is_sign(line, at) {
                self.signs.insert(*byte);
            } else {
                self.has_letters = true;
            }
        }
    }

    /// The detector judges letters only, and takes one bad byte as proof against UTF-8.
    fn guess(mut self) -> &'static Encoding {
        self.detector.feed(&[], true);
        let guess = self.detector.guess(None, Utf8Detection::Allow);
        let is_western = |byte: &u8| guess.decode(&[*byte]).0 == WINDOWS_1252.decode(&[*byte]).0;
        let is_latin = is_western(&b'\xe9');
        if self.valid > self.invalid * 2 {
            UTF_8
        } else if (is_latin || !self.has_letters) && !self.signs.iter().all(is_western) {
            WINDOWS_1252
        } else {
            guess
        }
    }
}

/// Returns true if a byte stands where only a sign makes sense, as in `£5`.
fn is_sign(line: &[u8], at: usize) -> bool {
    let [before, byte, after] =
        [at.wrapping_sub(1), at, at + 1].map(|at| *line.get(at).unwrap_or(&b' '));
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || !byte.is_ascii();
    // The others also stand alone as letters. The one in the place of £ only does as an initial.
    let is_pound = byte == b'\xa3' && after != b'.';
    let is_at_number = before.is_ascii_digit() || after.is_ascii_digit();
    SIGNS.contains(&byte) && !is_letter(before) && !is_letter(after) && (is_pound || is_at_number)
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
}

impl TextReader {
    pub(super) fn open(input: &Input, encoding: &'static Encoding) -> Result<Self> {
        Ok(Self {
            file: BufReader::with_capacity(CHUNK_BYTES, File::open(&input.path)?),
            decoder: Some(encoding.new_decoder_with_bom_removal()),
            text: String::with_capacity(CHUNK_BYTES),
            consumed: 0,
            decoded: 0,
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
        if let DecoderResult::Malformed(..) = result {
            let (name, at) = (decoder.encoding().name(), self.decoded);
            let text = format!("the text is not {name} near byte {at}: name another --encoding");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if is_last {
            self.decoder = None;
        }
        Ok(())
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
    use encoding_rs::{SHIFT_JIS, WINDOWS_1250, WINDOWS_1251};

    use super::*;

    fn guess(bytes: &[u8]) -> &'static Encoding {
        let mut evidence = Evidence::new();
        evidence.see(bytes);
        evidence.guess()
    }

    #[test]
    fn signs_stay_signs_and_letters_stay_letters() {
        for (text, encoding) in [
            ("Tea,£5\nRent,£900", WINDOWS_1252),
            ("item,Amount (£)\ncafé,5", WINDOWS_1252),
            ("flour,1½\nprice,¥300", WINDOWS_1252),
            ("Łukasz był w Łodzi, Ł. Wałęsa też", WINDOWS_1250),
            ("Київ і Львів є містами України, №5", WINDOWS_1251),
            ("名前,住所\n山田,東京都です", SHIFT_JIS),
        ] {
            let (bytes, ..) = encoding.encode(text);
            assert_eq!(guess(&bytes).decode(&bytes).0, text);
        }
    }

    #[test]
    fn one_bad_byte_does_not_change_the_encoding_of_all_others() {
        assert_eq!(
            guess(&["Grüße aus Köln".as_bytes(), b"\xff"].concat()),
            UTF_8
        );
    }
}
