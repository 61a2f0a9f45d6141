//! Backslashes in files with tabs. Databases and `dqlite export` write escapes with them, but for
//! spreadsheets they are ordinary characters.

use std::borrow::Cow;
use std::io::{self, BufRead};

use memchr::memchr;

use crate::export::row_writer::BREAKS;

/// The field of PostgreSQL's text format for NULL.
pub(super) const NULL: &str = r"\N";

/// Only PostgreSQL writes the last three.
const ESCAPES: [(&str, &str); 6] = [
    (r"\t", "\t"),
    (r"\n", "\n"),
    (r"\r", "\r"),
    (r"\b", "\x08"),
    (r"\f", "\x0c"),
    (r"\v", "\x0b"),
];

/// What the backslashes of a file are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backslashes {
    /// There are none, or one of them begins no escape.
    Literal,
    Escapes,
    /// Each could begin an escape, but one follows a drive letter, as in `C:\temp`.
    Paths,
    /// The text format of PostgreSQL's `COPY`: each begins one of its escapes, and some field is
    /// `\N`. An export of that text has `\\N`.
    Postgresql,
}

impl Backslashes {
    pub(super) fn of(mut text: impl BufRead) -> io::Result<Self> {
        let (mut has_escape, mut has_path) = (false, false);
        let (mut has_null, mut has_control) = (false, false);
        let mut before = [b'\n'; 3];
        while skip_past_backslash(&mut text, &mut before)? {
            let Some(&escape) = text.fill_buf()?.first() else {
                return Ok(Self::Literal);
            };
            text.consume(1);

            let after = text.fill_buf()?.first().unwrap_or(&b'\n');
            let is_field = BREAKS.contains(&before[2]) && BREAKS.contains(after);
            let is_drive = matches!(
                before,
                [
                    b'\n' | b'\r' | b'\t' | b' ' | b'"' | b'\\',
                    b'A'..=b'Z',
                    b':'
                ]
            );
            match escape {
                b't' | b'n' | b'r' if is_drive => has_path = true,
                b't' | b'n' | b'r' | b'\\' => has_escape = true,
                b'b' | b'f' | b'v' => has_control = true,
                b'N' if is_field => has_null = true,
                _ => return Ok(Self::Literal),
            }
            // An escape ends a word as a blank does, but it ends no field.
            before = [b'\\'; 3];
        }

        Ok(if has_null {
            Self::Postgresql
        } else if has_control || !has_path && !has_escape {
            Self::Literal
        } else if has_path {
            Self::Paths
        } else {
            Self::Escapes
        })
    }

    /// What the user should know, if the file could be meant otherwise.
    pub(super) const fn note(self) -> Option<&'static str> {
        match self {
            Self::Literal => None,
            Self::Escapes => {
                Some(r"\t, \n, \r and \\ are read as escapes; --escapes off keeps them")
            }
            Self::Postgresql => Some(
                r"this is PostgreSQL's text format, so \N is NULL; --escapes off keeps it as text",
            ),
            Self::Paths => Some(r"backslashes are kept; --escapes on reads \t, \n, \r and \\"),
        }
    }
}

/// Returns false at the end of the text. `before` gets the last three bytes before the backslash.
fn skip_past_backslash(text: &mut impl BufRead, before: &mut [u8; 3]) -> io::Result<bool> {
    loop {
        let piece = text.fill_buf()?;
        if piece.is_empty() {
            return Ok(false);
        }

        let backslash = memchr(b'\\', piece);
        let skipped = backslash.unwrap_or(piece.len());
        for byte in &piece[skipped.saturating_sub(before.len())..skipped] {
            *before = [before[1], before[2], *byte];
        }
        if backslash.is_some() {
            text.consume(skipped + 1);
            return Ok(true);
        }
        text.consume(skipped);
    }
}

/// Replaces the escapes of a file with these backslashes. Other backslashes stay.
pub(super) fn unescape(text: &str, backslashes: Backslashes) -> Cow<'_, str> {
    let escapes = match backslashes {
        Backslashes::Literal | Backslashes::Paths => return text.into(),
        _ if !text.contains('\\') => return text.into(),
        Backslashes::Escapes => &ESCAPES[..3],
        Backslashes::Postgresql => &ESCAPES[..],
    };
    let plain = |part: &str| {
        let mut part = part.to_owned();
        for (escape, meaning) in escapes {
            part = part.replace(escape, meaning);
        }
        part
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
        assert_eq!(unescape(r"a\\n\\\n\x", Backslashes::Escapes), "a\\n\\\n\\x");
    }
}
