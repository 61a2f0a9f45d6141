//! The formats of results.
//!
//! Text formats show what `sqlite3` shows for the same stored value, except for blobs and control
//! characters. Results are written row by row; only [`aligned`] holds rows back.

mod aligned;
mod delimited;
pub(crate) mod formulas;
mod html;
mod json;
pub(crate) mod keywords;
mod line;
mod sql;
pub(crate) mod value;

use std::io::{self, Write};

use clap::ValueEnum;
use dqlite_client::Row;
use dqlite_client::proto::ValueRef;

pub(crate) use delimited::{Delimiters, csv_needs_quotes, csv_quoted, tsv};
pub(crate) use json::{MARK as JSON_MARK, object as json_object};
pub(crate) use value::{hex, literal, quoted_name, quoted_text, real, text};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// A human-readable table with borders.
    Table,
    /// The same with Unicode borders.
    #[value(alias = "qbox")]
    Box,
    /// Aligned columns.
    #[value(alias = "columns")]
    Column,
    /// A Markdown table.
    Markdown,
    /// A value per line, with its name.
    #[value(alias = "lines")]
    Line,
    /// Values separated by tabs; tabs and line breaks in them are escaped.
    #[value(alias = "tabs", alias = "tab")]
    Tsv,
    /// Values separated by tabs, as go-dqlite's shell prints them.
    Tabular,
    /// Values separated by `|`.
    List,
    /// Comma-separated values for spreadsheets.
    Csv,
    /// An array of objects.
    Json,
    /// An object per line.
    Jsonl,
    /// INSERT statements.
    Insert,
    /// SQL literals.
    Quote,
    /// Rows of an HTML table.
    Html,
    /// Lists of Tcl.
    Tcl,
    /// Values and rows separated by ASCII's unit and record separators.
    Ascii,
}

impl Mode {
    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Finds a mode by its name, or by the beginning of only one name.
    pub(crate) fn abbreviated(name: &str) -> Option<Self> {
        let modes = Self::value_variants().iter().copied();
        let mut fitting = modes.filter(|mode| mode.name().starts_with(name));
        let only = fitting.next().filter(|_| fitting.next().is_none());
        Self::from_str(name, true).ok().or(only)
    }

    /// All names, for messages.
    pub(crate) fn names() -> String {
        let names: Vec<String> = Self::value_variants()
            .iter()
            .map(|mode| mode.name())
            .collect();
        names.join(", ")
    }
}

/// A format with its settings.
#[derive(Clone, Debug)]
pub(crate) struct Style {
    pub(crate) mode: Mode,
    /// `None` for the default of the mode.
    pub(crate) headers: Option<bool>,
    /// The text for NULL, in modes without a notation for it.
    pub(crate) null: String,
    /// The table of INSERT statements.
    pub(crate) table: String,
    /// The width of the terminal, if the output goes to one.
    pub(crate) width: Option<usize>,
    /// The widths of columns in tables; 0 and missing ones follow from the content.
    pub(crate) widths: Vec<usize>,
    pub(crate) delimiters: Delimiters,
}

impl Style {
    pub(crate) fn has_headers(&self) -> bool {
        self.headers.unwrap_or(!matches!(
            self.mode,
            Mode::Tsv | Mode::List | Mode::Insert | Mode::Quote | Mode::Tcl | Mode::Ascii
        ))
    }

    /// Starts a result in this format.
    pub(crate) fn start(&self) -> Box<dyn Format> {
        match self.mode {
            Mode::Table | Mode::Box | Mode::Column | Mode::Markdown => {
                Box::new(aligned::Aligned::new(self))
            }
            Mode::Line => Box::new(line::Line::new(self)),
            Mode::Tsv | Mode::Tabular | Mode::List | Mode::Csv | Mode::Tcl | Mode::Ascii => {
                Box::new(delimited::Delimited::new(self))
            }
            Mode::Html => Box::new(html::Html::new(self)),
            Mode::Json => Box::new(json::Array::default()),
            Mode::Jsonl => Box::new(json::Lines),
            Mode::Insert => Box::new(sql::Insert::new(self)),
            Mode::Quote => Box::new(sql::Quote::new(self)),
        }
    }
}

/// A row with the names of its columns.
#[derive(Clone, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) names: &'a [String],
    pub(crate) values: Vec<ValueRef<'a>>,
    /// The positions of the values that an import must not convert. Only exports have some.
    pub(crate) marked: Vec<usize>,
}

impl<'a> Record<'a> {
    pub(crate) fn of(row: &'a Row) -> Self {
        let value = |at| row.get_ref(at).unwrap_or(ValueRef::Null);
        Self {
            names: row.columns(),
            values: (0..row.len()).map(value).collect(),
            marked: Vec::new(),
        }
    }
}

/// Writes one result.
pub(crate) trait Format {
    /// Writes a row.
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()>;

    /// Writes what follows the last row.
    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let _ = out;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn render(mode: Mode, headers: Option<bool>, width: Option<usize>) -> String {
        let style = Style {
            mode,
            headers,
            null: "-".to_owned(),
            table: "t".to_owned(),
            width,
            widths: Vec::new(),
            delimiters: Delimiters::default(),
        };
        let names = ["id", "name", "id"].map(str::to_owned);
        let rows = [
            vec![
                ValueRef::Integer(1),
                ValueRef::Text(b"it's \x1b[0m"),
                ValueRef::Null,
            ],
            vec![
                ValueRef::Float(0.5),
                ValueRef::Blob(b"\x00\xff"),
                ValueRef::Boolean(1),
            ],
        ];
        let (mut format, mut out) = (style.start(), Vec::new());
        for values in rows {
            let names = &names;
            let record = Record {
                names,
                values,
                marked: Vec::new(),
            };
            format.row(&record, &mut out).unwrap();
        }
        format.end(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_mode_has_its_notation() {
        let expected = [
            (
                Mode::Table,
                "+-----+--------------+----+\n\
                 | id  |     name     | id |\n\
                 +-----+--------------+----+\n\
                 | 1   | it's \\x1b[0m | -  |\n\
                 | 0.5 | x'00ff'      | 1  |\n\
                 +-----+--------------+----+\n",
            ),
            (
                Mode::Column,
                "id   name          id\n---  ------------  --\n\
                 1    it's \\x1b[0m  -\n0.5  x'00ff'       1\n",
            ),
            (
                Mode::Markdown,
                "| id  |     name     | id |\n|-----|--------------|----|\n\
                 | 1   | it's \\x1b[0m | -  |\n| 0.5 | x'00ff'      | 1  |\n",
            ),
            (
                Mode::Line,
                "   id = 1\n name = it's \\x1b[0m\n   id = -\n\n\
                 \x20  id = 0.5\n name = x'00ff'\n   id = 1\n",
            ),
            (Mode::Tsv, "1\tit's \x1b[0m\t-\n0.5\t00ff\t1\n"),
            (Mode::List, "1|it's \x1b[0m|-\n0.5|00ff|1\n"),
            (
                Mode::Csv,
                "id,name,id\r\n1,\"it's \x1b[0m\",-\r\n0.5,00ff,1\r\n",
            ),
            (
                Mode::Json,
                "[{\"id\":1,\"name\":\"it's \\u001b[0m\",\"id:2\":null},\n\
                 {\"id\":0.5,\"name\":\"AP8=\",\"id:2\":true}]\n",
            ),
            (
                Mode::Insert,
                "INSERT INTO t VALUES(1,'it''s \x1b[0m',NULL);\n\
                 INSERT INTO t VALUES(0.5,X'00ff',1);\n",
            ),
            (Mode::Quote, "1,'it''s \x1b[0m',NULL\n0.5,X'00ff',1\n"),
        ];
        for (mode, text) in expected {
            assert_eq!(render(mode, None, None), text, "{mode:?}");
        }
    }

    #[test]
    fn wide_tables_become_lines_on_narrow_terminals() {
        assert!(render(Mode::Table, None, Some(80)).starts_with('+'));
        assert!(render(Mode::Table, None, Some(20)).starts_with("   id = 1\n"));
    }
}
