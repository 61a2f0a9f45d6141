//! Rows of an HTML table.

use std::borrow::Cow;
use std::io::{self, Write};

use super::value::{Blob, bytes};
use super::{Format, Record, Style};

/// Writes a `TR` element per row. All text is escaped, so a browser shows it as text.
pub(super) struct Html {
    null: Vec<u8>,
    has_header: bool,
}

impl Html {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            null: style.null.clone().into_bytes(),
            has_header: style.has_headers(),
        }
    }
}

impl Format for Html {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        if std::mem::take(&mut self.has_header) {
            write_row("TH", record.names.iter(), out)?;
        }
        let cell = |value: &_| bytes(*value, Blob::Hex).unwrap_or(Cow::Borrowed(&self.null));
        write_row("TD", record.values.iter().map(cell), out)
    }
}

fn write_row(
    tag: &str,
    cells: impl Iterator<Item = impl AsRef<[u8]>>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut row = b"<TR>".to_vec();
    for cell in cells {
        write!(row, "<{tag}>")?;
        for byte in cell.as_ref() {
            match byte {
                b'<' => row.extend_from_slice(b"&lt;"),
                b'>' => row.extend_from_slice(b"&gt;"),
                b'&' => row.extend_from_slice(b"&amp;"),
                b'"' => row.extend_from_slice(b"&quot;"),
                b'\'' => row.extend_from_slice(b"&#39;"),
                _ => row.push(*byte),
            }
        }
        writeln!(row, "</{tag}>")?;
    }
    row.extend_from_slice(b"</TR>\n");
    out.write_all(&row)
}
