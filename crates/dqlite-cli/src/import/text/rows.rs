//! The rows of a text file, as all formats present them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::cli::failure::Result;
use crate::cli::progress::Progress;

/// A value as it stands in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cell<'t> {
    Null,
    /// A field without quotes, which has no type.
    Bare(&'t str),
    /// A field in quotes. Some programs quote all fields, others only text.
    Quoted(&'t str),
    /// A field that is text because of its first character, the apostrophe in front of a formula.
    Escaped(&'t str),
    /// A string, array or object of JSON.
    Text(&'t str),
    /// A number of JSON.
    Number(&'t str),
    /// A text that an export has marked, because its column held it against its type.
    MarkedText(&'t str),
    /// The same for a number.
    MarkedNumber(&'t str),
    /// The same for a blob, in base64. Only JSON can mark it.
    MarkedBlob(&'t str),
}

impl<'t> Cell<'t> {
    pub(super) const fn text(self) -> Option<&'t str> {
        match self {
            Self::Null => None,
            Self::Escaped(field) => Some(field.split_at(1).1),
            Self::Bare(text)
            | Self::Quoted(text)
            | Self::Text(text)
            | Self::Number(text)
            | Self::MarkedText(text)
            | Self::MarkedNumber(text)
            | Self::MarkedBlob(text) => Some(text),
        }
    }

    /// The same, but with the apostrophe in front of a formula.
    pub(super) const fn written(self) -> Option<&'t str> {
        match self {
            Self::Escaped(field) => Some(field),
            _ => self.text(),
        }
    }

    /// The bytes of a blob: hexadecimal between separators, and base64 in JSON. PostgreSQL writes
    /// `\x` and hexadecimal digits in both.
    pub(super) fn blob(self) -> Option<Vec<u8>> {
        let (Self::Bare(text) | Self::Quoted(text) | Self::Text(text) | Self::MarkedBlob(text)) =
            self
        else {
            return None;
        };
        match text.strip_prefix(r"\x") {
            Some(digits) => from_hex(digits),
            None if matches!(self, Self::Text(_) | Self::MarkedBlob(_)) => {
                STANDARD.decode(text).ok()
            }
            None => from_hex(text),
        }
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte| u8::try_from(char::from(byte).to_digit(16)?).ok();
    let (pairs, rest) = text.as_bytes().as_chunks();
    let bytes = pairs
        .iter()
        .map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?));
    bytes.collect::<Option<_>>().filter(|_| rest.is_empty())
}

/// A row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row<'r> {
    /// The line where the row begins. Each row has a higher number than the row before.
    pub(super) line: i64,
    pub(super) cells: &'r [Cell<'r>],
    /// False unless the row has one cell for each column.
    pub(super) fits: bool,
}

/// Receives the rows of a file.
pub(super) type OnRow<'f> = &'f mut dyn FnMut(Row<'_>) -> Result<()>;

/// A file with rows, which can be read several times.
pub(super) trait RowFile {
    /// The names of the columns. They can be empty or equal.
    fn header(&self) -> &[String];

    /// Returns false if the values belong to the columns by their position.
    fn has_header(&self) -> bool {
        true
    }

    /// The number of names that have lost the apostrophe in front of a formula.
    fn unescaped_names(&self) -> usize {
        0
    }

    /// The field separator, if the format has one.
    fn separator(&self) -> Option<char>;

    /// Passes on all rows. Returns what the user should know about how they were found.
    fn read(&self, progress: &mut Progress, on_row: OnRow<'_>) -> Result<Vec<String>>;
}
