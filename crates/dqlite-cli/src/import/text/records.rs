//! Splits text with separators into records.
//!
//! The crate `csv-core` hides what an import must know: it reads `""` like an empty field, drops
//! empty lines, and accepts a quote without an end, which swallows the rest of the file.

use crate::cli::failure::{Failure, Result};

/// A longer record comes from a missing quote.
const MAX_RECORD_BYTES: usize = 64 << 20;

/// A value of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) text: String,
    /// Empty values are NULL, and `""` is an empty text.
    pub(super) is_quoted: bool,
}

impl Field {
    pub(super) fn is_null(&self) -> bool {
        self.text.is_empty() && !self.is_quoted
    }
}

/// A row, with the line where it begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) line: u64,
    pub(super) fields: Vec<Field>,
}

impl Record {
    pub(super) fn is_blank(&self) -> bool {
        self.fields.iter().all(|field| field.text.trim().is_empty())
    }

    /// The number of fields up to the last one that has a value.
    pub(super) fn filled(&self) -> usize {
        let last = self.fields.iter().rposition(|field| !field.is_null());
        last.map_or(0, |last| last + 1)
    }

    /// Returns true if it has several lines, and each of them has `width` fields without quoting.
    pub(super) fn joins_rows(&self, separator: char, width: usize) -> bool {
        if !self
            .fields
            .iter()
            .any(|field| field.is_quoted && field.text.contains(['\n', '\r']))
        {
            return false;
        }
        let texts: Vec<&str> = self
            .fields
            .iter()
            .map(|field| field.text.as_str())
            .collect();
        let text = texts.join(&separator.to_string());
        let mut lines = text.split(['\n', '\r']).filter(|line| !line.is_empty());
        lines.clone().count() > 1 && lines.all(|line| line.split(separator).count() == width)
    }
}

/// How the fields of a file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Syntax {
    /// False if quotes are ordinary characters.
    pub(super) has_quotes: bool,
    /// True if blanks behind separators do not belong to the values.
    pub(super) skips_blanks: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Start,
    Plain,
    Quoted,
    /// Behind a quote in a quoted value.
    Quote,
    /// In the blanks behind a quoted value.
    Closed,
}

/// Splits text into records. It gets the text in pieces.
#[derive(Debug)]
pub(super) struct Parser {
    separator: char,
    syntax: Syntax,
    state: State,
    field: Field,
    record: Record,
    line: u64,
    quote_line: u64,
    /// The blanks behind the closing quote.
    blanks: usize,
    bytes: usize,
    after_return: bool,
}

impl Parser {
    pub(super) fn new(separator: char, syntax: Syntax) -> Self {
        Self {
            separator,
            syntax,
            state: State::Start,
            field: Field::default(),
            record: Record {
                line: 1,
                fields: Vec::new(),
            },
            line: 1,
            quote_line: 0,
            blanks: 0,
            bytes: 0,
            after_return: false,
        }
    }

    /// Reads a piece and passes on each complete record.
    pub(super) fn push(
        &mut self,
        text: &str,
        each: &mut impl FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        for char in text.chars() {
            let follows_return = std::mem::take(&mut self.after_return);
            if char == '\n' && follows_return {
                if self.state == State::Quoted {
                    self.field.text.push(char);
                }
                continue;
            }
            let is_end = char == '\n' || char == '\r';
            self.after_return = char == '\r';
            self.line += u64::from(is_end);
            match (self.state, char) {
                (State::Quoted, '"') => self.state = State::Quote,
                (State::Quoted, _) => self.take(char)?,
                (State::Quote, '"') => {
                    self.state = State::Quoted;
                    self.take(char)?;
                }
                (State::Start, ' ') if self.syntax.skips_blanks => {}
                (State::Start, '"') if self.syntax.has_quotes => {
                    (self.state, self.field.is_quoted) = (State::Quoted, true);
                    self.quote_line = self.line;
                }
                (_, char) if char == self.separator => self.end_field(),
                _ if is_end => self.end_record(each)?,
                (State::Quote | State::Closed, ' ') => {
                    self.state = State::Closed;
                    self.blanks += 1;
                }
                (State::Quote | State::Closed, _) => {
                    self.restore_quotes()?;
                    self.take(char)?;
                }
                _ => {
                    self.state = State::Plain;
                    self.take(char)?;
                }
            }
        }
        Ok(())
    }

    /// Ends the last record.
    pub(super) fn end(&mut self, each: &mut impl FnMut(Record) -> Result<()>) -> Result<()> {
        if self.state == State::Quoted {
            return Err(self.open_quote());
        }
        if self.state == State::Start && self.record.fields.is_empty() {
            return Ok(());
        }
        self.end_record(each)
    }

    fn take(&mut self, char: char) -> Result<()> {
        self.bytes += char.len_utf8();
        if self.bytes > MAX_RECORD_BYTES {
            return Err(self.open_quote());
        }
        self.field.text.push(char);
        Ok(())
    }

    /// Text follows the closing quote, as in `"Weird Al" Yankovic`. So the quotes are text, too.
    fn restore_quotes(&mut self) -> Result<()> {
        if self.quote_line != self.line {
            return Err(self.open_quote());
        }
        let (text, blanks) = (
            self.field.text.replace('"', "\"\""),
            " ".repeat(self.blanks),
        );
        self.field.text = format!("\"{text}\"{blanks}");
        (self.state, self.field.is_quoted) = (State::Plain, false);
        Ok(())
    }

    fn open_quote(&self) -> Failure {
        let text = format!(
            "line {}: the quote that begins here has no end. --quotes off reads quotes as text",
            self.quote_line
        );
        Failure::damaged(text)
    }

    fn end_field(&mut self) {
        self.record.fields.push(std::mem::take(&mut self.field));
        (self.state, self.blanks) = (State::Start, 0);
    }

    fn end_record(&mut self, each: &mut impl FnMut(Record) -> Result<()>) -> Result<()> {
        self.end_field();
        self.bytes = 0;
        let line = self.line;
        let fields = Vec::with_capacity(self.record.fields.len());
        each(std::mem::replace(&mut self.record, Record { line, fields }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, step: usize) -> Result<Vec<(u64, Vec<String>)>> {
        let syntax = Syntax {
            has_quotes: true,
            skips_blanks: false,
        };
        let (mut parser, mut records) = (Parser::new(',', syntax), Vec::new());
        let mut each = |record: Record| {
            let shown = |field: Field| {
                if field.is_null() {
                    "NULL".into()
                } else {
                    field.text
                }
            };
            records.push((record.line, record.fields.into_iter().map(shown).collect()));
            Ok(())
        };
        let chars: Vec<char> = text.chars().collect();
        for part in chars.chunks(step) {
            parser.push(&part.iter().collect::<String>(), &mut each)?;
        }
        parser.end(&mut each)?;
        Ok(records)
    }

    #[test]
    fn records_are_split_in_any_pieces() {
        let text = "a,b\r\n\"x, \"\"y\"\"\r\nz\",\r\n\"\",2\n\n,\rlast,";
        let rows = [
            (1, vec!["a", "b"]),
            (2, vec!["x, \"y\"\r\nz", "NULL"]),
            (4, vec!["", "2"]),
            (5, vec!["NULL"]),
            (6, vec!["NULL", "NULL"]),
            (7, vec!["last", "NULL"]),
        ];
        for step in [1, 2, 3, 100] {
            let parsed = parse(text, step).unwrap();
            assert_eq!(parsed.len(), rows.len());
            for ((line, fields), expected) in parsed.iter().zip(&rows) {
                assert_eq!(
                    (*line, fields.iter().map(String::as_str).collect()),
                    *expected
                );
            }
        }
    }

    #[test]
    fn quotes_within_a_value_are_kept() {
        let parsed = parse("\"Weird Al\" Y,12\",\"a\" ", 3).unwrap();
        assert_eq!(parsed[0].1, ["\"Weird Al\" Y", "12\"", "a"]);
        let error = parse("a\n\"open\nb,\"c\"\n", 5).unwrap_err();
        assert!(error.message.contains("line 2"), "{}", error.message);
    }

    #[test]
    fn open_quote_names_its_line() {
        let error = parse("a\nb,\"c\nd\n", 5).unwrap_err();
        assert!(error.message.contains("line 2"), "{}", error.message);
    }
}
