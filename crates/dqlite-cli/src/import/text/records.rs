//! Splits text with separators into records.
//!
//! The crate `csv-core` hides what an import must know: it reads `""` like an empty field, drops
//! empty lines, and accepts a quote without an end, which swallows the rest of the file.

use memchr::{memchr2, memchr3};

use super::limits::{MAX_FIELDS, MAX_RECORD_BYTES};
use crate::cli::failure::{Failure, Result};

/// A field with more memory is not used again. Otherwise each column would keep its longest value.
const MAX_REUSED_BYTES: usize = 16 << 10;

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
        let has_lines = |field: &Field| {
            field.is_quoted && memchr2(b'\n', b'\r', field.text.as_bytes()).is_some()
        };
        if !self.fields.iter().any(has_lines) {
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
    /// True if blanks after separators do not belong to the values.
    pub(super) skips_blanks: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Start,
    Plain,
    Quoted,
    /// After a quote in a quoted value.
    Quote,
    /// In the blanks after a quoted value.
    Closed,
}

/// Splits text into records. It gets the text in pieces.
#[derive(Debug)]
pub(super) struct Parser {
    separator: char,
    /// The first byte of the separator in UTF-8.
    separator_start: u8,
    syntax: Syntax,
    state: State,
    field: Field,
    record: Record,
    /// The empty texts of earlier fields, whose memory the next fields use.
    spare_texts: Vec<String>,
    line: u64,
    quote_line: u64,
    /// The blanks after the closing quote.
    blanks: usize,
    bytes: usize,
    after_return: bool,
}

impl Parser {
    pub(super) fn new(separator: char, syntax: Syntax) -> Self {
        Self {
            separator,
            separator_start: separator.encode_utf8(&mut [0; 4]).as_bytes()[0],
            syntax,
            state: State::Start,
            field: Field::default(),
            record: Record {
                line: 1,
                fields: Vec::new(),
            },
            spare_texts: Vec::new(),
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
        mut text: &str,
        each: &mut impl FnMut(&Record) -> Result<()>,
    ) -> Result<()> {
        loop {
            let (ordinary, rest) = text.split_at(self.ordinary_bytes(text.as_bytes()));
            self.take_text(ordinary)?;

            let mut chars = rest.chars();
            let Some(char) = chars.next() else {
                return Ok(());
            };
            self.push_char(char, each)?;
            text = chars.as_str();
        }
    }

    /// The number of bytes at the start of a text that only continue the present field. They end
    /// before the first byte of a character.
    fn ordinary_bytes(&self, text: &[u8]) -> usize {
        let special = match self.state {
            _ if self.after_return => return 0,
            State::Plain => self.separator_start,
            State::Quoted => b'"',
            State::Start | State::Quote | State::Closed => return 0,
        };
        memchr3(special, b'\n', b'\r', text).unwrap_or(text.len())
    }

    fn push_char(
        &mut self,
        char: char,
        each: &mut impl FnMut(&Record) -> Result<()>,
    ) -> Result<()> {
        let follows_return = std::mem::take(&mut self.after_return);
        if char == '\n' && follows_return {
            if self.state == State::Quoted {
                self.take(char)?;
            }
            return Ok(());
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
            (_, char) if char == self.separator => self.end_field()?,
            _ if is_end => self.end_record(each)?,
            (State::Quote | State::Closed, ' ') => {
                self.state = State::Closed;
                self.blanks += 1;
                self.count(1)?;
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
        Ok(())
    }

    /// Ends the last record.
    pub(super) fn end(&mut self, each: &mut impl FnMut(&Record) -> Result<()>) -> Result<()> {
        if self.state == State::Quoted {
            return Err(self.open_quote());
        }
        if self.state == State::Start && self.record.fields.is_empty() {
            return Ok(());
        }
        self.end_record(each)
    }

    fn take(&mut self, char: char) -> Result<()> {
        self.take_text(char.encode_utf8(&mut [0; 4]))
    }

    fn take_text(&mut self, text: &str) -> Result<()> {
        self.count(text.len())?;
        self.field.text.push_str(text);
        Ok(())
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > MAX_RECORD_BYTES {
            return Err(self.too_long());
        }
        Ok(())
    }

    fn too_long(&self) -> Failure {
        let limit = format!("the limit of {} MiB", MAX_RECORD_BYTES >> 20);
        Failure::damaged(if self.state == State::Quoted {
            format!(
                "line {}: the quote that begins here has no end within {limit}. --quotes off \
                 reads quotes as text",
                self.quote_line
            )
        } else {
            let line = self.record.line;
            format!("line {line}: the row is larger than {limit}. Nothing was imported")
        })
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

    fn end_field(&mut self) -> Result<()> {
        if self.record.fields.len() == MAX_FIELDS {
            return Err(Failure::damaged(format!(
                "line {}: the row has more than the limit of {MAX_FIELDS} values. Nothing was \
                 imported",
                self.record.line
            )));
        }

        let next = Field {
            text: self.spare_texts.pop().unwrap_or_default(),
            is_quoted: false,
        };
        self.record
            .fields
            .push(std::mem::replace(&mut self.field, next));
        (self.state, self.blanks) = (State::Start, 0);
        Ok(())
    }

    fn end_record(&mut self, each: &mut impl FnMut(&Record) -> Result<()>) -> Result<()> {
        self.end_field()?;
        self.bytes = 0;
        each(&self.record)?;

        self.record.line = self.line;
        for Field { mut text, .. } in self.record.fields.drain(..) {
            if text.capacity() <= MAX_REUSED_BYTES {
                text.clear();
                self.spare_texts.push(text);
            }
        }
        Ok(())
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
        let mut each = |record: &Record| {
            let shown = |field: &Field| {
                if field.is_null() {
                    "NULL".into()
                } else {
                    field.text.clone()
                }
            };
            records.push((record.line, record.fields.iter().map(shown).collect()));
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
    fn separator_is_told_from_characters_with_the_same_first_byte() {
        let syntax = Syntax {
            has_quotes: true,
            skips_blanks: false,
        };
        let mut texts = Vec::new();
        let mut each = |record: &Record| {
            texts.extend(record.fields.iter().map(|field| field.text.clone()));
            Ok(())
        };
        Parser::new('§', syntax)
            .push("5£ or 6¥§\"a§b\"§ü\nx\n", &mut each)
            .unwrap();
        assert_eq!(texts, ["5£ or 6¥", "a§b", "ü", "x"]);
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
