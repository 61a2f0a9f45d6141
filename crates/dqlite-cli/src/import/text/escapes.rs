//! Backslashes in files with tabs. Databases and `dqlite export` write escapes with them, but for
//! spreadsheets they are ordinary characters.

use std::borrow::Cow;
use std::io::{self, BufRead};

use memchr::memchr;

/// What the backslashes of a file are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backslashes {
    /// There are none, or one of them begins no escape.
    Literal,
    Escapes,
    /// Each could begin an escape, but one follows a drive letter, as in `C:\temp`.
    Paths,
}

impl Backslashes {
    pub(super) fn of(mut text: impl BufRead) -> io::Result<Self> {
        let mut found = Self::Literal;
        while let Some(before) = skip_past_backslash(&mut text)? {
            let is_drive = matches!(
                before,
                [b'\n' | b'\r' | b'\t' | b' ' | b'"', b'A'..=b'Z', b':']
            );
            match text.fill_buf()?.first() {
                Some(b't' | b'n' | b'r') if is_drive => found = Self::Paths,
                Some(b't' | b'n' | b'r' | b'\\') if found == Self::Paths => {}
                Some(b't' | b'n' | b'r' | b'\\') => found = Self::Escapes,
                _ => return Ok(Self::Literal),
            }
            text.consume(1);
        }
        Ok(found)
    }

    /// What the user should know, if the file could be meant otherwise.
    pub(super) const fn note(self) -> Option<&'static str> {
        match self {
            Self::Literal => None,
            Self::Escapes => {
                Some(r"\t, \n, \r and \\ are read as escapes; --escapes off keeps them")
            }
            Self::Paths => Some(r"backslashes are kept; --escapes on reads \t, \n, \r and \\"),
        }
    }
}

/// Returns the three bytes before the next backslash, or `None` at the end of the text. Line ends
/// stand for the bytes before the place where the search begins.
fn skip_past_backslash(text: &mut impl BufRead) -> io::Result<Option<[u8; 3]>> {
    let mut before = [b'\n'; 3];
    loop {
        let piece = text.fill_buf()?;
        if piece.is_empty() {
            return Ok(None);
        }

        let backslash = memchr(b'\\', piece);
        let skipped = backslash.unwrap_or(piece.len());
        for byte in &piece[skipped.saturating_sub(before.len())..skipped] {
            before = [before[1], before[2], *byte];
        }
        if backslash.is_some() {
            text.consume(skipped + 1);
            return Ok(Some(before));
        }
        text.consume(skipped);
    }
}

/// Replaces the escapes. Other backslashes stay.
pub(super) fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let plain = |part: &str| {
        part.replace(r"\t", "\t")
            .replace(r"\n", "\n")
            .replace(r"\r", "\r")
    };
    let parts: Vec<String> = text.split(r"\\").map(plain).collect();
    parts.join("\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_are_escapes_only_if_all_of_them_can_be() {
        for (text, expected) in [
            ("plain", Backslashes::Literal),
            (r"a\tb C:\\dir", Backslashes::Escapes),
            (r"a\tb \\server\share", Backslashes::Literal),
            (r"C:\temp\new", Backslashes::Paths),
        ] {
            for piece_bytes in [1, 2, 100] {
                let pieces = io::BufReader::with_capacity(piece_bytes, text.as_bytes());
                assert_eq!(Backslashes::of(pieces).unwrap(), expected, "{text}");
            }
        }
        assert_eq!(unescape(r"a\\n\\\n\x"), "a\\n\\\n\\x");
    }
}
