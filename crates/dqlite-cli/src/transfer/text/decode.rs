//! Text files in any encoding, as UTF-8.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{CoderResult, Decoder, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::transfer::failure::{Failure, Result};

const CHUNK_BYTES: usize = 64 << 10;

/// Finds the encoding: by name, by the byte order mark, or by the bytes of the whole file.
pub(super) fn encoding(path: &Path, name: Option<&str>) -> Result<&'static Encoding> {
    if let Some(name) = name {
        let unknown = || Failure::usage(format!("unknown encoding {name:?}; windows-1252 is one"));
        return Encoding::for_label(name.as_bytes()).ok_or_else(unknown);
    }
    let mut file = File::open(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Allow);
    let mut is_first = true;
    loop {
        let bytes = file.read(&mut chunk)?;
        let chunk = chunk.get(..bytes).unwrap_or_default();
        if std::mem::take(&mut is_first) {
            if let Some((encoding, _)) = Encoding::for_bom(chunk) {
                return Ok(encoding);
            }
            if let Some(encoding) = utf_16(chunk) {
                return Ok(encoding);
            }
        }
        detector.feed(chunk, bytes == 0);
        if bytes == 0 {
            return Ok(detector.guess(None, Utf8Detection::Allow));
        }
    }
}

/// Recognizes UTF-16 without a mark: every second byte of most texts is 0.
fn utf_16(start: &[u8]) -> Option<&'static Encoding> {
    let zeros = |offset| {
        start
            .iter()
            .skip(offset)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    let (even, odd) = (zeros(0), zeros(1));
    let many = start.len() / 4;
    match (even > many, odd > many) {
        (true, false) => Some(UTF_16BE),
        (false, true) => Some(UTF_16LE),
        _ => None,
    }
}

/// Reads a file as pieces of UTF-8.
pub(super) struct TextReader {
    file: File,
    decoder: Decoder,
    chunk: Vec<u8>,
    /// Bytes that have been read.
    pub(super) read: u64,
}

impl TextReader {
    pub(super) fn open(path: &Path, encoding: &'static Encoding) -> Result<Self> {
        Ok(Self {
            file: File::open(path)?,
            decoder: encoding.new_decoder_with_bom_removal(),
            chunk: vec![0; CHUNK_BYTES],
            read: 0,
        })
    }

    /// Replaces `text` by the next piece. Returns false at the end.
    pub(super) fn next(&mut self, text: &mut String) -> Result<bool> {
        text.clear();
        let bytes = self.file.read(&mut self.chunk)?;
        let mut rest = self.chunk.get(..bytes).unwrap_or_default();
        text.reserve(bytes * 3 + 16);
        loop {
            let (result, read, had_errors) = self.decoder.decode_to_string(rest, text, bytes == 0);
            if had_errors {
                let name = self.decoder.encoding().name();
                let hint = if self.decoder.encoding() == UTF_8 {
                    ""
                } else {
                    " or a corrupt file"
                };
                return Err(Failure::bad_data(format!(
                    "the text is not {name} near byte {}: name another --encoding{hint}",
                    self.read
                )));
            }
            rest = rest.get(read..).unwrap_or_default();
            self.read += read as u64;
            if result == CoderResult::InputEmpty {
                return Ok(bytes > 0);
            }
            text.reserve(CHUNK_BYTES);
        }
    }
}
