//! Compares a loaded table with its text file.
//!
//! The comparison does not use the parser of numbers. It only asks whether each stored value says
//! what the file says.

use core::fmt::NumBuffer;

use rusqlite::types::ValueRef;

use super::column_types::Column;
use super::rows::{Cell, RowFile};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::file::database::Database;

/// The values of one column that differ from the file.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) count: u64,
    /// The first of them, with its line.
    pub(super) first: String,
}

/// Compares the rows of a query with the file. The query has the `columns` at these positions of
/// the file, and lacks the rows that begin in the lines `left_out`.
pub(super) fn changes(
    file: &impl RowFile,
    database: &Database,
    select: &str,
    columns: &[(usize, &Column)],
    left_out: &[i64],
    progress: &mut Progress,
) -> Result<Vec<Option<Changes>>> {
    let mut changes: Vec<Option<Changes>> = columns.iter().map(|_| None).collect();
    let mut query = database.prepare(select)?;
    let mut rows = query.raw_query();
    let unstable = || Failure::damaged("the file has changed while it was read");
    file.read(progress, &mut |row| {
        if left_out.binary_search(&row.line).is_ok() {
            return Ok(());
        }
        let stored = rows.next()?.ok_or_else(unstable)?;
        for (at, ((position, column), changes)) in columns.iter().zip(&mut changes).enumerate() {
            let (cell, stored) = (row.cells[*position], stored.get_ref(at)?);
            if !column.respells(cell) && !is_same(cell, stored) {
                let first = || Changes {
                    count: 0,
                    first: describe(row.line, cell, stored),
                };
                changes.get_or_insert_with(first).count += 1;
            }
        }
        Ok(())
    })?;
    match rows.next()? {
        Some(_) => Err(unstable()),
        None => Ok(changes),
    }
}

fn describe(line: i64, cell: Cell<'_>, stored: ValueRef<'_>) -> String {
    let text: String = cell.text().unwrap_or_default().chars().take(60).collect();
    match stored {
        ValueRef::Integer(number) => format!("{text:?} in line {line} becomes {number}"),
        ValueRef::Real(number) => format!("{text:?} in line {line} becomes {number:?}"),
        _ => format!("{text:?} in line {line} becomes another value"),
    }
}

fn is_same(cell: Cell<'_>, stored: ValueRef<'_>) -> bool {
    let Some(text) = cell.text() else {
        return stored == ValueRef::Null;
    };
    match stored {
        ValueRef::Null => false,
        ValueRef::Text(stored) => stored == text.as_bytes(),
        ValueRef::Blob(stored) => cell.blob().is_some_and(|bytes| bytes == stored),
        ValueRef::Integer(number) => says(text, number.format_into(&mut NumBuffer::new())),
        ValueRef::Real(number) if number.is_infinite() => text
            .trim()
            .parse()
            .is_ok_and(|said: f64| said.to_bits() == number.to_bits()),
        ValueRef::Real(number) if without_final_zeros(text) == number.to_string() => true,
        ValueRef::Real(number) => {
            // The file may have more digits than the shortest form needs.
            let digits = Digits::of(text, None).map_or(1, |said| said.significant.len());
            let precision = digits.saturating_sub(1).min(u16::MAX.into());
            says(text, &format!("{number:e}")) || says(text, &format!("{number:.precision$e}"))
        }
    }
}

/// Returns true if a text is the printed number, with either decimal sign.
fn says(text: &str, printed: &str) -> bool {
    if text == printed {
        return true;
    }

    let stored = Digits::of(printed, Some('.'));
    ['.', ',']
        .iter()
        .any(|sign| Digits::of(text, Some(*sign)) == stored)
}

/// Shortens `2.50` to `2.5` and `2.0` to `2`, as Rust prints these floats.
fn without_final_zeros(text: &str) -> &str {
    if !text.contains('.') {
        return text;
    }
    let short = text.trim_end_matches('0');
    short.strip_suffix('.').unwrap_or(short)
}

/// A decimal number without its notation.
#[derive(Debug, Default, PartialEq, Eq)]
struct Digits {
    is_negative: bool,
    /// Without zeros at both ends.
    significant: String,
    /// The power of ten of the last digit.
    exponent: i64,
}

impl Digits {
    /// Returns `None` if the text has more meaning than a number: leading zeros or letters.
    fn of(text: &str, sign: Option<char>) -> Option<Self> {
        let (mantissa, exponent) = text
            .trim()
            .split_once(['e', 'E'])
            .unwrap_or((text.trim(), "0"));
        let parts = sign.and_then(|sign| mantissa.split_once(sign));
        let (whole, decimals) = parts.unwrap_or((mantissa, ""));
        let only_digits = |text: &str| text.replace(|char: char| !char.is_ascii_digit(), "");
        let (whole, decimals) = (only_digits(whole), only_digits(decimals));
        let is_padded = sign.is_some() && whole.len() > 1 && whole.starts_with('0');
        if is_padded || mantissa.contains(char::is_alphabetic) {
            return None;
        }
        let all = whole + &decimals;
        let zeros = all.len() - all.trim_end_matches('0').len();
        let shift = i64::try_from(zeros).ok()? - i64::try_from(decimals.len()).ok()?;
        Some(match all.trim_matches('0') {
            "" => Self::default(),
            digits => Self {
                is_negative: mantissa.starts_with(['-', '−']),
                significant: digits.to_owned(),
                exponent: exponent.parse::<i64>().ok()?.checked_add(shift)?,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_with_the_same_meaning_pass() {
        use ValueRef::{Integer, Null, Real, Text};
        for (text, stored, passes) in [
            ("1.234,50", Real(1234.5), true),
            ("1 000", Integer(1000), true),
            ("1e3", Integer(1000), true),
            ("-0", Integer(0), true),
            ("0.10000000000000001", Real(0.1), true),
            ("-Inf", Real(f64::NEG_INFINITY), true),
            ("2.50", Real(2.5), true),
            ("100.0", Real(100.0), true),
            ("100", Real(1.0), false),
            ("100.0", Real(1.0), false),
            ("007", Integer(7), false),
            ("-7", Integer(7), false),
            ("1.5", Real(0.15), false),
            ("9007199254740993", Real(9_007_199_254_740_992.0), false),
            ("a ", Text(b"a"), false),
            ("", Null, false),
        ] {
            assert_eq!(is_same(Cell::Bare(text), stored), passes, "{text}");
        }
    }
}
