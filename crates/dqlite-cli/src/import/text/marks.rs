//! Tells the quotes with which `dqlite export` marks a value from those of other programs. No I/O.
//!
//! An export quotes the text `t` of a `BOOLEAN` column, so that it comes back as text. But some
//! programs quote all fields, and their `"t"` means true. So quotes are marks only in a file whose
//! every field is written as an export writes it.

use dqlite_proto::ValueRef;
use rusqlite::types::Value;

use super::records::Field;
use super::rows::Cell;
use super::target::TargetColumn;
use crate::column::declared::Affinity;
use crate::column::{self, Kind, is_hyphenated_uuid};
use crate::export::row_writer::{is_quoted_number, needs_quotes, shows_mark};

/// What the fields of a file have shown so far.
#[derive(Debug, Default)]
pub(super) struct Quoting {
    /// An export would have written some field in another way.
    is_foreign: bool,
    /// Some value that does not fit has quotes that a spreadsheet would not write.
    has_needless_quotes: bool,
}

impl Quoting {
    /// Looks at a field. `cell` is the field without its escapes.
    pub(super) fn see(
        &mut self,
        field: &Field,
        cell: Cell<'_>,
        column: Option<&TargetColumn>,
        separator: char,
    ) {
        if self.is_foreign || cell == Cell::Null {
            return;
        }

        let text = cell.text().unwrap_or_default();
        let is_number = if field.is_quoted {
            column.is_some_and(|column| is_number(text, column))
        } else {
            text.parse::<f64>().is_ok()
        };
        let is_always_quoted = !is_number && needs_quotes(&field.text, separator == '\t');
        let is_misfit = column.is_some_and(|column| !fits(cell, column));
        self.is_foreign = if field.is_quoted {
            !(is_always_quoted || is_misfit || column.is_some_and(|it| may_have_mark(text, it)))
        } else {
            is_always_quoted || is_misfit
        };

        if is_misfit
            && field.is_quoted
            && let Some(column_type) = column.and_then(|it| it.column_type)
        {
            self.has_needless_quotes |= shows_mark(&field.text, separator, column_type.kind);
        }
    }

    pub(super) const fn has_marks(&self) -> bool {
        self.has_needless_quotes && !self.is_foreign
    }
}

/// The cell of a field in quotes, in a file that has marks.
pub(super) fn marked<'t>(cell: Cell<'t>, column: &TargetColumn) -> Cell<'t> {
    match cell.text() {
        Some(text) if !fits(cell, column) && is_number(text, column) => Cell::MarkedNumber(text),
        Some(text) if !fits(cell, column) => Cell::MarkedText(text),
        _ => cell,
    }
}

/// Returns true if the value that an export has written as this cell needs no mark.
fn fits(cell: Cell<'_>, column: &TargetColumn) -> bool {
    let (Some(column_type), Some(text)) = (column.column_type, cell.text()) else {
        return true;
    };
    let is_bare = matches!(cell, Cell::Bare(_));

    // A blob has no quotes, unless it is empty.
    if column_type.kind == Kind::Blob {
        return text.is_empty() || is_bare && cell.blob().is_some();
    }

    // The export of a query marks nothing there, because an expression has no type either.
    if column_type.kind == Kind::Any && is_bare {
        return true;
    }

    let is_bare_number =
        is_bare && column.affinity != Affinity::Text && text.parse::<f64>().is_ok();
    if !is_bare_number && !is_number(text, column) {
        return !column_type.needs_mark(ValueRef::Text(text.as_bytes()));
    }
    match column::number(text) {
        Value::Integer(number) => !column_type.needs_mark(ValueRef::Integer(number)),
        Value::Real(number) => !column_type.needs_mark(ValueRef::Float(number)),
        _ => false,
    }
}

/// Returns true if the export of another database or of a query marks this text, although it fits
/// here. Only Django needs a mark for a long decimal, and a query cannot tell `CHAR(36)` from 32.
fn may_have_mark(text: &str, column: &TargetColumn) -> bool {
    let Some(column_type) = column.column_type.filter(|it| it.kind != Kind::Char32) else {
        return is_hyphenated_uuid(text);
    };
    column_type.may_have_mark(match column::number(text) {
        Value::Integer(number) => ValueRef::Integer(number),
        Value::Real(number) => ValueRef::Float(number),
        _ => ValueRef::Text(text.as_bytes()),
    })
}

/// Returns true if a text in quotes stands for a number.
fn is_number(text: &str, column: &TargetColumn) -> bool {
    match (column.affinity, column::number(text)) {
        _ if column.column_type.is_none() => false,
        (Affinity::Text | Affinity::None, _) | (_, Value::Null) => false,
        (Affinity::Blob, _) => is_quoted_number(text),
        // SQLite converts each numeral for this column, but not `Inf` and `NaN`.
        _ => text.contains(|char: char| char.is_ascii_digit()),
    }
}
