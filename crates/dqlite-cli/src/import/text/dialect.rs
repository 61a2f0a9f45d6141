//! How a file with separators is written: its separator, and where its header is.

use std::collections::HashMap;

use super::limits::{MAX_COLUMNS, SAMPLE_BYTES};
use super::options::{FileFormat, Switch, TextOptions};
use super::records::{Field, Parser, Record, Syntax};
use super::target::TargetColumn;
use crate::cli::failure::{Failure, Result};
use crate::export::row_writer::SEPARATORS;
use crate::format::formulas;

/// The beginning of a file that names its separator, as Excel reads it.
const NAMED_SEPARATOR: &str = "sep=";

/// The result of looking at the beginning of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: char,
    pub(super) syntax: Syntax,
    /// The names of the columns; some may be empty.
    pub(super) header: Vec<String>,
    pub(super) has_header: bool,
    pub(super) width: usize,
    /// The line where the first row of values may begin.
    pub(super) first_line: u64,
    /// Titles above the header.
    above: Vec<String>,
}

impl Dialect {
    /// Examines the beginning of a file. `existing` has the columns of its table, if that exists.
    pub(super) fn find(
        sample: &str,
        format: FileFormat,
        options: &TextOptions,
        existing: &[TargetColumn],
    ) -> Result<Self> {
        let has_quotes = options.quotes != Some(Switch::Off);
        let separator = separator(sample, format, options, existing);
        let mut records = records(sample, separator, has_quotes);
        let skipped = options
            .skip
            .unwrap_or(0)
            .max(named(sample).is_some().into()) as u64;
        records.retain(|record| record.line > skipped && !record.is_blank());
        let empty = || no_rows(sample);
        let width = usual_width(&records).ok_or_else(empty)?;
        check_width(width)?;
        let mut dialect = Self {
            separator,
            syntax: Syntax {
                has_quotes,
                skips_blanks: has_blanks(&records),
            },
            header: vec![String::new(); width],
            has_header: has_header(&records, options, existing),
            width,
            first_line: skipped + 1,
            above: Vec::new(),
        };
        if !dialect.has_header {
            return Ok(dialect);
        }
        let is_title = |at: &usize| {
            let (record, next) = (&records[*at], records.get(at + 1));
            let filled = record
                .fields
                .iter()
                .filter(|field| !field.text.trim().is_empty());
            let is_header = options.skip.is_some()
                || names_columns(record, existing)
                || record.filled() == width && is_above_index(record, next, existing);
            width > 1 && filled.count() == 1 && !is_header
        };
        let titles = (0..records.len()).take_while(is_title);
        dialect.above = titles.map(|at| title(&records[at])).collect();
        let header = records.get(dialect.above.len()).ok_or_else(empty)?;
        if options.skip.is_none() && !names_columns(header, existing) {
            refuse_numbers(header)?;
        }
        dialect.width = width.max(header.filled());
        check_width(dialect.width)?;
        dialect.header = header
            .fields
            .iter()
            .map(|field| field.text.trim().to_owned())
            .collect();
        dialect.header.resize(dialect.width, String::new());
        dialect.first_line = header.line + 1;
        Ok(dialect)
    }

    /// The same for PostgreSQL's text format. Quotes and blanks belong to its values.
    pub(super) fn of_postgresql(
        sample: &str,
        options: &TextOptions,
        existing: &[TargetColumn],
    ) -> Result<Self> {
        let mut options = options.clone();
        options.quotes.get_or_insert(Switch::Off);
        let mut dialect = Self::find(sample, FileFormat::Tsv, &options, existing)?;
        dialect.syntax.skips_blanks = false;

        // A last column that is empty in all rows has empty texts.
        if !dialect.has_header {
            let first = sample.lines().nth(options.skip.unwrap_or(0));
            dialect.width = first.unwrap_or_default().split(dialect.separator).count();
            check_width(dialect.width)?;
            dialect.header.resize(dialect.width, String::new());
        }
        Ok(dialect)
    }

    /// Says how the header was found, if that may be wrong.
    pub(super) fn notes(&self) -> Vec<String> {
        let above = self
            .above
            .iter()
            .map(|title| format!("left out, above the header: {title}"));
        let nameless = self.header.iter().filter(|name| name.is_empty()).count();
        let doubt = (nameless > 0 && self.has_header).then(|| {
            format!(
                "line {0} is read as the header, and {nameless} of its names are empty. If the \
                 names are below it, use --skip {0}",
                self.first_line - 1
            )
        });
        above.chain(doubt).collect()
    }
}

/// The separator that the user or the file names, or else the one that the rows show.
pub(super) fn separator(
    sample: &str,
    format: FileFormat,
    options: &TextOptions,
    existing: &[TargetColumn],
) -> char {
    let has_quotes = options.quotes != Some(Switch::Off);
    let of_format = (format == FileFormat::Postgresql).then_some('\t');
    let separator = options.separator.or(of_format).or(named(sample));
    separator.unwrap_or_else(|| detect(sample, format, has_quotes, existing))
}

fn named(sample: &str) -> Option<char> {
    sample.strip_prefix(NAMED_SEPARATOR)?.chars().next()
}

fn no_rows(sample: &str) -> Failure {
    if sample.len() < SAMPLE_BYTES {
        return Failure::damaged("the file has no rows");
    }
    Failure::damaged(format!(
        "the first row does not end within the limit of {} KiB. Nothing was imported",
        SAMPLE_BYTES >> 10
    ))
}

fn check_width(width: usize) -> Result<()> {
    if width > MAX_COLUMNS {
        return Err(Failure::damaged(format!(
            "the file has {width} columns, more than the limit of {MAX_COLUMNS}. Nothing was \
             imported"
        )));
    }
    Ok(())
}

/// The separator: the one with which the first row names the columns, else the likeliest.
fn detect(sample: &str, format: FileFormat, has_quotes: bool, existing: &[TargetColumn]) -> char {
    let usual = if format == FileFormat::Tsv { '\t' } else { ',' };
    let gives_names = |separator: &char| {
        let records = records(sample, *separator, has_quotes);
        let fits = |first: &Record| first.fields.len() == existing.len();
        records
            .first()
            .is_some_and(|first| fits(first) && names_columns(first, existing))
    };
    let first_line = sample.lines().next().unwrap_or_default();
    if usual == '\t' && (sample.contains('\t') || !first_line.contains(SEPARATORS)) {
        return usual;
    }
    let mut candidates = [usual]
        .into_iter()
        .chain(SEPARATORS)
        .filter(|_| !existing.is_empty());
    candidates
        .find(gives_names)
        .unwrap_or_else(|| likeliest(sample, has_quotes))
}

fn has_header(records: &[Record], options: &TextOptions, existing: &[TargetColumn]) -> bool {
    if options.no_header || !options.detect_header || existing.is_empty() {
        return !options.no_header;
    }
    // A header with a wrong name must not become a row. A title may stand above a header.
    let mut first = records.iter().take(1).flat_map(|record| &record.fields);
    first.any(|field| names_column(field, existing))
        || records.iter().any(|record| names_columns(record, existing))
}

fn names_columns(record: &Record, existing: &[TargetColumn]) -> bool {
    record.fields.iter().all(|it| names_column(it, existing))
}

fn names_column(field: &Field, existing: &[TargetColumn]) -> bool {
    let name = field.text.trim();
    let exists = |name| TargetColumn::find(existing, name).is_some();
    exists(name) || exists(formulas::unescape(name))
}

/// pandas and R give no names to the columns of an index. So a line that names only the last
/// column is a header, and no title, if the next line looks like an index and a value.
fn is_above_index(record: &Record, next: Option<&Record>, existing: &[TargetColumn]) -> bool {
    let Some(next) = next else { return true };
    let mut values = next.fields.iter().map(|field| field.text.trim());
    let has_label = values.clone().next().is_some_and(|first| !first.is_empty());
    let is_row = record.filled() == 2 || values.any(|value| value.parse::<f64>().is_ok());
    let starts_empty = record.fields[0].text.is_empty();
    starts_empty
        && next.line == record.line + 1
        && has_label
        && is_row
        && !names_columns(next, existing)
}

fn refuse_numbers(header: &Record) -> Result<()> {
    let names = header.fields.iter().map(|field| field.text.trim());
    if names
        .filter(|name| !name.is_empty())
        .any(|name| name.parse::<f64>().is_err())
    {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "line {}: the first row has only numbers. --no-header reads it as values, --skip {} as \
         names",
        header.line,
        header.line - 1,
    )))
}

/// Returns true if every unquoted value after a separator begins with a blank.
fn has_blanks(records: &[Record]) -> bool {
    let mut later = records
        .iter()
        .flat_map(|record| record.fields.iter().skip(1));
    let mut later = later
        .by_ref()
        .filter(|field| !field.text.is_empty() && !field.is_quoted)
        .peekable();
    later.peek().is_some() && later.all(|field| field.text.starts_with(' '))
}

fn title(record: &Record) -> String {
    let texts = record.fields.iter().map(|field| field.text.trim());
    texts.filter(|text| !text.is_empty()).collect()
}

/// The separator that splits all rows into the same number of values, or else most rows. The number
/// of rows alone would mislead, because a semicolon makes three of `1,"a;b⏎c;d⏎e;f"`.
fn likeliest(sample: &str, has_quotes: bool) -> char {
    let score = |separator: &char| {
        let records = records(sample, *separator, has_quotes);
        let width = usual_width(&records).unwrap_or(1);
        let alike = records.iter().filter(|it| it.fields.len() == width);
        let rows = alike.count();
        (width > 1).then_some((rows == records.len(), rows, width))
    };
    let best = SEPARATORS
        .iter()
        .rev()
        .max_by_key(|separator| score(separator));
    best.copied().unwrap_or(',')
}

/// The most frequent number of values, without those that are empty in all rows.
fn usual_width(records: &[Record]) -> Option<usize> {
    let mut counts: HashMap<usize, usize> = HashMap::new();
    for record in records {
        *counts.entry(record.fields.len()).or_default() += 1;
    }
    let (width, _) = counts
        .into_iter()
        .max_by_key(|(width, count)| (*count, *width))?;
    let filled = records
        .iter()
        .map(Record::filled)
        .filter(|filled| *filled <= width)
        .max();
    Some(filled.unwrap_or(width).max(1))
}

/// The records of the sample, without the last one, which may be cut off.
fn records(sample: &str, separator: char, has_quotes: bool) -> Vec<Record> {
    let syntax = Syntax {
        has_quotes,
        skips_blanks: false,
    };
    let (mut parser, mut records) = (Parser::new(separator, syntax), Vec::new());
    let mut each = |record: &Record| {
        records.push(record.clone());
        Ok(())
    };
    // An open quote is reported when the whole file is read.
    let _ = parser.push(sample, &mut each);
    if !sample.ends_with('\n') && sample.len() < SAMPLE_BYTES {
        let _ = parser.end(&mut each);
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(sample: &str) -> Dialect {
        Dialect::find(sample, FileFormat::Csv, &TextOptions::default(), &[]).unwrap()
    }

    #[test]
    fn files_of_spreadsheets_are_understood() {
        for (sample, separator, first_line, above) in [
            ("id,name\n1,a\n2,b\n", ',', 2, 0),
            ("id;name\r\n1;a,b\r\n2;b,c\r\n", ';', 2, 0),
            ("id\tname\n1\ta b\n", '\t', 2, 0),
            ("sep=;\nid;name\n1;2\n", ';', 3, 0),
            ("People 2024;;\n;;\nid;name;\n1;a;\n2;b;\n", ';', 4, 1),
        ] {
            let found = find(sample);
            assert_eq!(found.header, ["id", "name"], "{sample}");
            let rest = (found.separator, found.first_line, found.above.len());
            assert_eq!(rest, (separator, first_line, above), "{sample}");
        }
    }

    #[test]
    fn wrong_extension_does_not_decide() {
        let options = TextOptions::default();
        let found = Dialect::find("id;name\n1;a\n", FileFormat::Tsv, &options, &[]).unwrap();
        assert_eq!(found.separator, ';');
    }

    #[test]
    fn blanks_after_separators_are_recognized() {
        assert!(find("id, name\n1, \"a\"\n2, b\n").syntax.skips_blanks);
        assert!(find("id, name\n1,\"a\"\n2, b\n").syntax.skips_blanks);
        assert!(!find("id,name\n1, a\n").syntax.skips_blanks);
    }

    #[test]
    fn numbers_are_no_header() {
        let numbers = Dialect::find("1,2\n3,4\n", FileFormat::Csv, &TextOptions::default(), &[]);
        assert!(numbers.unwrap_err().message.contains("--no-header"));
    }
}
