//! Finds the files with tabs that may or may not be in PostgreSQL's text format. No I/O.
//!
//! A field `\N` proves that format, but a table without NULL has none. Then an empty field is an
//! empty text if PostgreSQL has written it, and NULL if a spreadsheet or an export has.

use super::records::Field;
use super::target::TargetColumn;
use crate::cli::failure::{Failure, Result};
use crate::column::Kind;
use crate::format::formulas;

/// What the fields of a file without `\N` have shown so far.
pub(super) struct Signs {
    /// The file lacks a header, or spells a value as only PostgreSQL does.
    is_likely: bool,
    /// PostgreSQL cannot have written some field.
    is_excluded: bool,
    /// The first field that the two formats read differently.
    difference: Option<String>,
}

impl Signs {
    pub(super) const fn new(has_header: bool) -> Self {
        Self {
            is_likely: !has_header,
            is_excluded: false,
            difference: None,
        }
    }

    pub(super) fn see(&mut self, line: u64, field: &Field, column: &TargetColumn) {
        let text = field.text.as_str();
        let meanings = if field.is_null() {
            Some("the empty field is an empty text in PostgreSQL's text format, and NULL in TSV")
        } else if field.is_quoted {
            Some("the quotes are text in PostgreSQL's text format, but not in TSV")
        } else if formulas::is_escaped(text) {
            Some("the apostrophe is text in PostgreSQL's text format, but not in TSV")
        } else if text.split(r"\\").any(has_control_escape) {
            Some("the backslash is an escape in PostgreSQL's text format, but not in TSV")
        } else {
            None
        };

        let kind = column.column_type.map(|column_type| column_type.kind);
        match (kind, meanings) {
            (_, Some(meanings)) if column.takes_any_text() => {
                let describe = || format!("line {line}, column {}: {meanings}", column.name);
                self.difference.get_or_insert_with(describe);
            }
            (_, Some(_)) => self.is_excluded = true,
            (Some(Kind::Boolean), None) => self.is_likely |= matches!(text, "t" | "f"),
            (Some(Kind::Blob), None) => self.is_likely |= text.starts_with(r"\\x"),
            (Some(Kind::DateTime), None) => self.is_likely |= has_offset_in_hours(text),
            (_, None) => {}
        }
    }

    /// Refuses a file whose values depend on its format, if that is open.
    pub(super) fn judge(self) -> Result<()> {
        let is_open = self.is_likely && !self.is_excluded;
        match self.difference {
            Some(difference) if is_open => Err(Failure::usage(format!(
                "{difference}. The file may be either. Nothing was imported. --format postgresql \
                 reads it as PostgreSQL's, and --quotes on as TSV"
            ))),
            _ => Ok(()),
        }
    }
}

/// `text` has no doubled backslash. A drive letter shows a path, as in `C:\bin`.
fn has_control_escape(text: &str) -> bool {
    !text.contains(r":\") && [r"\b", r"\f", r"\v"].iter().any(|it| text.contains(it))
}

/// Returns true for `09:30:00+01`.
fn has_offset_in_hours(text: &str) -> bool {
    text.contains(':') && matches!(text.as_bytes(), [.., b'+' | b'-', _, _])
}
