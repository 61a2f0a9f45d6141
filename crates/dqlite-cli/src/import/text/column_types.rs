//! Decides from all values of a column how they are stored. No I/O.

use jiff::tz::TimeZone;
use rusqlite::types::Value;

use super::rows::Cell;
use super::target::TargetColumn;
use super::typed;
use crate::cli::failure::{Failure, Result};
use crate::column::declared::Affinity;
use crate::column::numbers::{self, Decimal, Notation, Number};
use crate::column::{ColumnType, Kind, Reason, uuid_digits};
use crate::export::row_writer::unambiguous;
use crate::format::real;

/// The values of a text column that are examined to find out whether it was meant to be one.
const EXAMINED_TEXTS: usize = 1000;
/// A float holds each whole number up to this one.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

/// The first value of some kind, with its line.
#[derive(Clone, Debug, Default)]
struct Example(Option<(i64, String)>);

impl Example {
    fn see(&mut self, line: i64, text: &str) {
        self.0
            .get_or_insert_with(|| (line, text.chars().take(60).collect()));
    }

    const fn exists(&self) -> bool {
        self.0.is_some()
    }

    fn describe(&self) -> Option<String> {
        let (line, text) = self.0.as_ref()?;
        Some(format!("line {line} has {text:?}"))
    }
}

/// The values of a column, read with one decimal sign.
#[derive(Clone, Debug, Default)]
struct Reading {
    misfit: Example,
    doubtful: Example,
    grouped: Example,
    integers: u64,
    /// Those of them that no float holds.
    large_integers: u64,
    /// Floats in a notation that is not doubtful.
    reals: u64,
}

impl Reading {
    /// Takes note of a text, and of the number that it is with this sign.
    fn see(&mut self, line: i64, text: &str, read: numbers::Read) {
        let Some((number, notation)) = read else {
            return self.misfit.see(line, text);
        };
        match notation {
            Notation::Doubtful => self.doubtful.see(line, text),
            Notation::Grouped => self.grouped.see(line, text),
            Notation::Plain => {}
        }
        match number {
            Number::Integer(number) => {
                self.integers += 1;
                self.large_integers += u64::from(number.unsigned_abs() > MAX_EXACT_INTEGER);
            }
            Number::Real(_) => self.reals += u64::from(notation != Notation::Doubtful),
        }
    }

    /// Doubtful values are numbers only among floats.
    const fn fits(&self) -> bool {
        !self.misfit.exists() && (self.reals > 0 || self.integers > 0 && !self.doubtful.exists())
    }
}

/// What the values of a column have in common.
#[derive(Clone, Debug, Default)]
pub(super) struct TypeGuess {
    /// How the existing column converts values; `None` in a new table.
    affinity: Option<Affinity>,
    /// The type of the existing column, if its values must fit.
    column_type: Option<ColumnType>,
    point: Reading,
    comma: Reading,
    /// The first number that contains a point or comma.
    with_sign: Example,
    /// The first number in quotes that it does not need.
    quoted_number: Example,
    no_blob: Example,
    /// The first field of digits that is no number, such as 007.
    code: Example,
    has_bare_number: bool,
    numbers: usize,
    texts: usize,
}

/// How the values of a column are converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// All values are stored as they are written.
    Text,
    Numbers(Decimal),
    /// A field is a number if that number is printed in the same way.
    Mixed,
    Blobs,
    /// Each value must fit the type. Numbers have this decimal sign.
    Typed(ColumnType, Decimal),
}

/// A column of the file as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) type_name: &'static str,
    rule: Rule,
    /// True if a number in quotes stays text.
    quotes_mark_text: bool,
    /// What the user should know; the end of a sentence about the column.
    pub(super) note: Option<String>,
}

impl TypeGuess {
    pub(super) fn new(target: Option<&TargetColumn>) -> Self {
        let column_type = target.and_then(|target| target.column_type);
        Self {
            affinity: target.map(|target| target.affinity),
            column_type: column_type.filter(|it| it.kind != Kind::Any),
            ..Self::default()
        }
    }

    /// Replaces the declared type. `None` takes the column for one of text.
    pub(super) const fn set_type(&mut self, column_type: Option<ColumnType>) {
        self.column_type = column_type;
    }

    /// Looks at the next value.
    pub(super) fn see(&mut self, line: i64, cell: Cell<'_>) {
        if matches!(cell, Cell::MarkedBlob(_)) {
            return;
        }
        if let Some(column_type) = self.column_type {
            return self.see_typed(line, cell, column_type);
        }

        // With its apostrophe, `'-5` is no number.
        let Some(text) = cell.written() else { return };
        if self.affinity == Some(Affinity::Blob) && cell.blob().is_none() {
            self.no_blob.see(line, text);
        }
        if matches!(cell, Cell::Text(_) | Cell::MarkedText(_)) {
            self.texts += 1;
            return;
        }
        let is_settled = self.point.misfit.exists() && self.comma.misfit.exists();
        if is_settled && self.affinity.is_none() && self.numbers + self.texts >= EXAMINED_TEXTS {
            return;
        }
        let (point, comma) = numbers::read_both(text);
        self.point.see(line, text, point);
        self.comma.see(line, text, comma);
        if point.is_some() || comma.is_some() {
            self.numbers += 1;
            if text.contains(['.', ',']) {
                self.with_sign.see(line, text);
            }
        } else {
            self.texts += 1;
        }
        match cell {
            Cell::Bare(_) if point.is_some() => self.has_bare_number = true,
            Cell::Bare(_) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
                self.code.see(line, text);
            }
            Cell::Quoted(_) if is_plain_number(text) => self.quoted_number.see(line, text),
            _ => {}
        }
    }

    /// The type leaves two questions open: the decimal sign, and whether `char(32)` is for UUIDs.
    fn see_typed(&mut self, line: i64, cell: Cell<'_>, column_type: ColumnType) {
        let Some(text) = cell.text() else { return };
        if !column_type.is_certain() && !text.is_empty() && uuid_digits(text).is_none() {
            return self.set_type(None);
        }

        // A bare 1 in a `BOOLEAN` column, too, shows that the quotes of other columns mark text.
        if !self.has_bare_number && matches!(cell, Cell::Bare(_)) {
            self.has_bare_number = is_plain_number(text);
        }

        let is_field = matches!(cell, Cell::Bare(_) | Cell::Quoted(_) | Cell::Escaped(_));
        if !column_type.kind.is_number() || !is_field {
            return;
        }

        // A value such as `n/a` is refused later, and must not hide the sign of the others.
        let text = numbers::unpadded(text);
        let (point, comma) = numbers::read_both(&text);
        if point.is_none() && comma.is_none() {
            return;
        }
        self.point.see(line, &text, point);
        self.comma.see(line, &text, comma);
        if text.contains(['.', ',']) {
            self.with_sign.see(line, &text);
        }
    }

    /// Decides how each column is stored. Only JSON has no separator.
    pub(super) fn settle(
        guesses: &[Self],
        separator: Option<char>,
        decimal: Option<Decimal>,
    ) -> Result<Vec<Column>> {
        let Some(separator) = separator else {
            return Ok(guesses.iter().map(Self::of_json).collect());
        };
        // Columns that show their decimal sign decide for the others, if they agree.
        let mut shown = guesses
            .iter()
            .filter_map(|guess| guess.shown_decimal(separator));
        let first = shown.next();
        let decimal = decimal.or(first.filter(|first| shown.all(|other| other == *first)));
        let quotes_mark_text = guesses.iter().any(|guess| guess.has_bare_number);
        let column = |guess: &Self| {
            let column = match (guess.column_type, guess.declared()) {
                (Some(column_type), _) => {
                    let sign = guess.decimal(separator, decimal)?.or(decimal);
                    guess.typed(column_type, sign.unwrap_or(Decimal::Point))
                }
                (None, Some(column)) => column,
                (None, None) => {
                    guess.of_fields(guess.decimal(separator, decimal)?, quotes_mark_text)
                }
            };
            Ok(Column {
                quotes_mark_text,
                ..column
            })
        };
        guesses.iter().map(column).collect()
    }

    fn typed(&self, column_type: ColumnType, decimal: Decimal) -> Column {
        self.column(
            "",
            Rule::Typed(column_type, decimal),
            self.grouping(decimal),
        )
    }

    /// The column, if its affinity decides.
    fn declared(&self) -> Option<Column> {
        match self.affinity? {
            Affinity::Text => Some(self.column("", Rule::Text, None)),
            Affinity::Blob if !self.no_blob.exists() => Some(self.column("", Rule::Blobs, None)),
            Affinity::Blob => {
                let note = self.no_blob.describe();
                let note = note.map(|value| format!("is not read as blobs, because {value}"));
                Some(self.column("", Rule::Mixed, note))
            }
            _ => None,
        }
    }

    fn of_json(&self) -> Column {
        if let Some(column_type) = self.column_type {
            return self.typed(column_type, Decimal::Point);
        }

        let Reading {
            misfit,
            doubtful,
            integers,
            reals,
            ..
        } = &self.point;
        let type_name = match (self.numbers, self.texts) {
            (0, 1..) => "TEXT",
            (1.., 0) if *reals == 0 && !doubtful.exists() => "INTEGER",
            (1.., 0) if *integers == 0 => "REAL",
            _ => "",
        };
        let note = misfit.describe();
        let note = note.map(|value| format!("keeps numbers as text if they do not fit: {value}"));
        let column = || self.column(type_name, Rule::Mixed, note);
        self.declared().unwrap_or_else(column)
    }

    fn of_fields(&self, decimal: Option<Decimal>, quotes_mark_text: bool) -> Column {
        let is_marked = quotes_mark_text && !self.has_bare_number && self.quoted_number.exists();
        let Some(decimal) = decimal.filter(|_| !is_marked) else {
            if self.affinity.is_some() && !self.code.exists() {
                return self.column("", Rule::Mixed, None);
            }
            let in_quotes = self.quoted_number.describe().filter(|_| decimal.is_some());
            let reason = in_quotes.map(|value| format!("{value} in quotes, unlike other numbers"));
            let reason = reason.or_else(|| self.exception());
            let is_text = matches!(self.affinity, None | Some(Affinity::None));
            let note = reason
                .filter(|_| is_text)
                .map(|why| format!("is stored as text, because {why}"));
            return self.column("TEXT", Rule::Text, note);
        };
        let reading = self.reading(decimal);
        let type_name = match (reading.reals, reading.large_integers) {
            (0, _) => "INTEGER",
            (_, 0) => "REAL",
            _ => "",
        };
        self.column(type_name, Rule::Numbers(decimal), self.grouping(decimal))
    }

    /// The note on separators between thousands.
    fn grouping(&self, decimal: Decimal) -> Option<String> {
        let value = self.reading(decimal).grouped.describe()?;
        Some(format!(
            "is read as numbers with thousands separators: {value}"
        ))
    }

    /// The value that makes a column text whose other values are mostly numbers.
    fn exception(&self) -> Option<String> {
        let has_commas = self.comma.reals > self.point.reals;
        let reading = if has_commas { &self.comma } else { &self.point };
        let value = reading
            .misfit
            .describe()
            .or_else(|| reading.doubtful.describe());
        value.filter(|_| self.numbers > self.texts)
    }

    /// The decimal sign that alone fits all values. Only spreadsheets, which then use semicolons,
    /// write whole numbers as `1.234.567`; other programs write versions and ids so.
    fn shown_decimal(&self, separator: char) -> Option<Decimal> {
        match (self.point.fits(), self.comma.fits()) {
            _ if self.declared().is_some() => None,
            (true, false) => Some(Decimal::Point),
            (false, true) if self.comma.reals > 0 || separator == ';' => Some(Decimal::Comma),
            _ => None,
        }
    }

    /// The decimal sign with which all values are numbers, if there is one.
    fn decimal(&self, separator: char, of_file: Option<Decimal>) -> Result<Option<Decimal>> {
        if let Some(decimal) = of_file {
            return Ok(self.reading(decimal).fits().then_some(decimal));
        }
        if !self.point.fits() || !self.comma.fits() {
            return Ok(self.shown_decimal(separator));
        }
        match &self.with_sign.0 {
            Some((line, text)) if separator != ',' || text.contains(',') => {
                Err(Failure::usage(format!(
                    "line {line}: {text:?} may be a whole number or one with decimals. Nothing was \
                     imported. Say which with --decimal point or --decimal comma"
                )))
            }
            _ => Ok(Some(Decimal::Point)),
        }
    }

    const fn reading(&self, decimal: Decimal) -> &Reading {
        match decimal {
            Decimal::Point => &self.point,
            Decimal::Comma => &self.comma,
        }
    }

    /// An existing column lends its affinity, so that what it would change is seen beforehand.
    fn column(&self, type_name: &'static str, rule: Rule, note: Option<String>) -> Column {
        Column {
            type_name: self.affinity.map_or(type_name, Affinity::type_name),
            rule,
            quotes_mark_text: false,
            note,
        }
    }
}

impl Column {
    /// The value that is stored for a cell.
    pub(super) fn value(&self, cell: Cell<'_>, zone: Option<&TimeZone>) -> Result<Value, Reason> {
        let Some(text) = cell.text() else {
            return Ok(Value::Null);
        };
        let read = |decimal| numbers::read(text, decimal).map(|(number, _)| number);
        let number = match (self.rule, cell) {
            (Rule::Blobs, _) | (_, Cell::MarkedBlob(_)) => match cell.blob() {
                Some(bytes) => return Ok(Value::Blob(bytes)),
                None => None,
            },
            (Rule::Typed(column_type, decimal), _) => {
                return typed::value(column_type, decimal, zone, cell);
            }
            (Rule::Text, _) | (_, Cell::Text(_) | Cell::MarkedText(_) | Cell::Escaped(_)) => None,
            (_, Cell::Number(_) | Cell::MarkedNumber(_)) => read(Decimal::Point),
            // A declared type makes a number of it again.
            (_, Cell::Quoted(_)) if self.quotes_mark_text && is_plain_number(text) => None,
            (Rule::Numbers(decimal), _) => read(decimal),
            (Rule::Mixed, _) => read(Decimal::Point).filter(|number| is_printed_as(*number, text)),
        };
        Ok(match number {
            Some(Number::Integer(number)) => Value::Integer(number),
            Some(Number::Real(number)) => Value::Real(number),
            None => Value::Text(text.to_owned()),
        })
    }

    /// Returns true if the value is meant to differ from the text of the cell, as 1 from `true`.
    pub(super) fn respells(&self, cell: Cell<'_>) -> bool {
        let Rule::Typed(column_type, _) = self.rule else {
            return false;
        };
        !column_type.kind.is_number() || cell.text().is_some_and(|text| text.trim().is_empty())
    }
}

fn is_plain_number(text: &str) -> bool {
    text.parse::<f64>().is_ok()
}

/// Returns true if an export writes the number in this way.
fn is_printed_as(number: Number, text: &str) -> bool {
    match number {
        Number::Integer(number) => text == number.to_string(),
        Number::Real(number) => text == real(number) || text == unambiguous(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settle(columns: &[&[&str]], separator: char) -> Result<Vec<Column>> {
        let guess = |values: &&[&str]| {
            let mut guess = TypeGuess::new(None);
            for value in *values {
                guess.see(
                    7,
                    value
                        .strip_prefix('"')
                        .map_or(Cell::Bare(value), Cell::Quoted),
                );
            }
            guess
        };
        let guesses: Vec<TypeGuess> = columns.iter().map(guess).collect();
        TypeGuess::settle(&guesses, Some(separator), None)
    }

    fn types(columns: &[&[&str]], separator: char) -> Vec<&'static str> {
        let columns = settle(columns, separator).unwrap();
        columns.iter().map(|column| column.type_name).collect()
    }

    #[test]
    fn numbers_are_recognized_in_their_column() {
        for (values, separator, type_name) in [
            (&["1", "-20", "0"][..], ',', "INTEGER"),
            (&["1.5", "2"], ',', "REAL"),
            (&["1,5", "1.234,5"], ';', "REAL"),
            (&["1,234.5", "7"], ',', "REAL"),
            (&["1 234,5"], ';', "REAL"),
            (&["12.345"], ',', "REAL"),
            (&["1.50E+03", " 2 "], ',', "REAL"),
            (&["0.5", "1e16", "-inf"], ',', "REAL"),
            (&["0.5", "9007199254740993"], ',', ""),
            (&["1.234.567"], ';', "INTEGER"),
            (&["1.234.567"], ',', "TEXT"),
            (&["12E4"], ',', "TEXT"),
            (&["+4930123456"], ',', "TEXT"),
            (&["007", "1"], ',', "TEXT"),
            (&["1", "n/a"], ',', "TEXT"),
            (&[], ',', "TEXT"),
        ] {
            assert_eq!(types(&[values], separator), [type_name], "{values:?}");
        }
    }

    #[test]
    fn quotes_mark_text_only_beside_numbers_without_them() {
        assert_eq!(types(&[&["1"], &["\"2"]], ','), ["INTEGER", "TEXT"]);
        assert_eq!(types(&[&["1"], &["\"2,000.5"]], ','), ["INTEGER", "REAL"]);
        assert_eq!(types(&[&["NULL"], &["\"2"]], ','), ["TEXT", "INTEGER"]);
    }

    #[test]
    fn exception_in_a_column_of_numbers_is_named() {
        for (values, exception) in [
            (&["1", "2", "(3)"][..], Some("\"(3)\"")),
            (&["n/a", "2", "3.5"], Some("\"n/a\"")),
            (&["1", "2"], None),
            (&["00123", "04567", "10000"], None),
        ] {
            let note = settle(&[values], ',').unwrap().remove(0).note;
            let expected = |value| format!("is stored as text, because line 7 has {value}");
            assert_eq!(note, exception.map(expected));
        }
    }

    #[test]
    fn ambiguous_numbers_are_decided_by_other_columns_or_the_user() {
        let error = settle(&[&["1.234"]], ';').unwrap_err();
        assert!(error.message.contains("line 7: \"1.234\""), "{error:?}");
        assert_eq!(types(&[&["1.234"], &["0,5"]], ';'), ["INTEGER", "REAL"]);
        assert_eq!(
            types(&[&["1.234"], &["10.120.130.140"]], ','),
            ["REAL", "TEXT"]
        );
    }
}
