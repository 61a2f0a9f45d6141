//! Marks the values that an import would convert or refuse, and finds those that CSV and TSV cannot
//! mark. No I/O.

use dqlite_proto::ValueRef;

use super::row_writer::{ExportFormat, is_quoted_number, shows_mark};
use crate::column::declared::Declared;
use crate::format::Record;

/// Marks the rows of one file.
pub(super) struct Marker {
    columns: Vec<Declared>,
    /// `None` for JSON, which can mark each value.
    separator: Option<char>,
    rows: u64,
    /// The first value that no mark can save.
    lost: Option<String>,
    /// The first marked text whose quotes a spreadsheet would write, too.
    doubtful: Option<String>,
    /// True if some mark shows an import that all quotes of the file are marks.
    shows_marks: bool,
}

impl Marker {
    pub(super) const fn new(columns: Vec<Declared>, format: ExportFormat) -> Self {
        Self {
            columns,
            separator: format.separator(),
            rows: 0,
            lost: None,
            doubtful: None,
            shows_marks: false,
        }
    }

    pub(super) fn mark(&mut self, record: &mut Record<'_>) {
        self.rows += 1;
        for (at, (value, column)) in record.values.iter().zip(&self.columns).enumerate() {
            let is_marked = match value {
                ValueRef::Blob(_) => !column.is_generated && !column.takes_blobs(),
                _ => column.column_type.is_some_and(|it| it.needs_mark(*value)),
            };
            if !is_marked {
                continue;
            }
            record.marked.push(at);

            let Some(separator) = self.separator else {
                continue;
            };
            let (row, name) = (self.rows, &record.names[at]);
            let describe = |what| format!("row {row}, column {name} has {what}");
            let is_shown = |text| {
                let text = String::from_utf8_lossy(text);
                let column_type = column.column_type;
                column_type.is_some_and(|it| shows_mark(&text, separator, it.kind))
            };
            match *value {
                ValueRef::Blob(_) => {
                    let what = "a blob, but the column is not declared BLOB";
                    self.lost.get_or_insert_with(|| describe(what));
                }
                ValueRef::Text(text) if column.takes_blobs() && is_other_value(text) => {
                    let what = "a text that looks like an empty blob or a number";
                    self.lost.get_or_insert_with(|| describe(what));
                }
                ValueRef::Text(text) | ValueRef::Iso8601(text) if !is_shown(text) => {
                    let what = "a text that an import would convert or refuse";
                    self.doubtful.get_or_insert_with(|| describe(what));
                }
                _ => self.shows_marks = true,
            }
        }
    }

    /// Describes a value that an import of the whole file would not give back.
    pub(super) fn loss(self) -> Option<String> {
        self.lost.or(self.doubtful.filter(|_| !self.shows_marks))
    }
}

/// Returns true if this text in quotes stands for another value in a column for blobs.
fn is_other_value(text: &[u8]) -> bool {
    text.is_empty() || str::from_utf8(text).is_ok_and(is_quoted_number)
}
