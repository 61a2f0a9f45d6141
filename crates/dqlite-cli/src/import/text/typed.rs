//! Reads a cell for an existing column whose type programs know. No I/O.

use jiff::tz::TimeZone;
use rusqlite::types::Value;

use super::rows::Cell;
use crate::column::numbers::{self, Decimal, Notation, Number};
use crate::column::{self, ColumnType, Kind, Reason, TOO_MANY_DIGITS};

/// The value that programs read as what the cell says. `decimal` is the sign of its column.
pub(super) fn value(
    column: ColumnType,
    decimal: Decimal,
    zone: Option<&TimeZone>,
    cell: Cell<'_>,
) -> Result<Value, Reason> {
    let Some(text) = cell.text() else {
        return Ok(Value::Null);
    };
    match cell {
        Cell::MarkedText(_) => Ok(Value::Text(text.to_owned())),
        Cell::MarkedNumber(_) => Ok(column::number(text)),
        _ if column.kind == Kind::Blob => match cell.blob() {
            Some(bytes) => Ok(Value::Blob(bytes)),
            None => column.convert(text, None),
        },
        _ if text.is_empty() && !column.is_certain() => Ok(Value::Text(String::new())),
        // Programs that quote all fields write NULL so.
        _ if text.trim().is_empty() => Ok(Value::Null),
        _ if column.kind.is_number() => number(column, decimal, cell),
        _ => column.convert(text, zone),
    }
}

fn number(column: ColumnType, decimal: Decimal, cell: Cell<'_>) -> Result<Value, Reason> {
    let text = cell.text().unwrap_or_default();
    let number = match numbers::read(&numbers::unpadded(text), decimal) {
        // JSON does not show whether "1,234" has decimals.
        Some((_, Notation::Grouped)) if matches!(cell, Cell::Text(_)) => {
            return column.convert(text, None);
        }
        Some((number, _)) => number,
        None => match text.trim().parse::<f64>() {
            Ok(number) if !number.is_finite() => return column.convert(text, None),
            Ok(_) if decimal == Decimal::Comma && text.contains('.') => {
                return Err("has a decimal point, but the file has decimal commas. See --decimal");
            }
            // A float is approximate anyway.
            Ok(number) if column.kind == Kind::Real => Number::Real(number),
            Ok(_) => return Err(TOO_MANY_DIGITS),
            Err(_) => return column.convert(text, None),
        },
    };

    match number {
        Number::Integer(number) => column.check_digits(number).map(|()| Value::Integer(number)),
        Number::Real(number) => column.check_real(number).map(|()| Value::Real(number)),
    }
}
