//! Backslashes in files with tabs. Databases and `dqlite export` write escapes with them, but for
//! spreadsheets they are ordinary characters.

use std::borrow::Cow;
use std::io::{self, BufRead};

use memchr::{memchr, memchr2};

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
        let mut line = Vec::new();
        while read_line(&mut text, &mut line)? {
            let mut rest = line.as_slice();
            while let Some(at) = memchr(b'\\', rest) {
                let (before, after) = rest.split_at(at);
                let is_drive = matches!(
                    before,
                    [b'A'..=b'Z', b':'] | [.., b'\t' | b' ' | b'"', b'A'..=b'Z', b':']
                );
                match after.get(1) {
                    Some(b't' | b'n' | b'r') if is_drive => found = Self::Paths,
                    Some(b't' | b'n' | b'r' | b'\\') if found == Self::Paths => {}
                    Some(b't' | b'n' | b'r' | b'\\') => found = Self::Escapes,
                    _ => return Ok(Self::Literal),
                }
                rest = &after[2..];
            }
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

/// Replaces `line` by the next one. Returns false at the end of the text.
///
/// CR ends a line, too. Otherwise a file with such line ends would be in memory as a whole.
fn read_line(text: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    loop {
        let piece = text.fill_buf()?;
        if piece.is_empty() {
            return Ok(!line.is_empty());
        }

        let end = memchr2(b'\n', b'\r', piece);
        let length = end.map_or(piece.len(), |end| end + 1);
        line.extend_from_slice(&piece[..length]);
        text.consume(length);
        if end.is_some() {
            return Ok(true);
        }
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
            assert_eq!(
                Backslashes::of(text.as_bytes()).unwrap(),
                expected,
                "{text}"
            );
        }
        assert_eq!(unescape(r"a\\n\\\n\x"), "a\\n\\\n\\x");
    }
}
