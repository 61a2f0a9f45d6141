//! Files with separators, as spreadsheets and databases write them.

use std::fs;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use rusqlite::params_from_iter;
use rusqlite::types::ValueRef;

use super::decode::{self, TextReader};
use super::dialect::Dialect;
use super::numbers::{Kind, Numbers};
use super::records::{Field, Parser, Record};
use super::rejected;
use super::table::{self, Column, Rows};
use super::{BadRows, TextOptions};
use crate::transfer::database::Database;
use crate::transfer::failure::{Failure, Result};
use crate::transfer::progress::{Progress, Unit};

/// The text that is examined for separator and header.
const SAMPLE_BYTES: usize = 256 << 10;
/// The bad rows that a message names.
const NAMED_ROWS: usize = 5;

/// Loads the rows of a file into the table [`table::RAW`].
pub(super) fn load(
    database: &Database,
    path: &Path,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<Rows> {
    let encoding = decode::encoding(path, options.encoding.as_deref())?;
    let sample = sample(path, encoding)?;
    let dialect = Dialect::find(&sample, path, options)?;
    describe(path, encoding, &dialect, options, progress);
    let width = dialect.width;
    let mut insert = table::create_raw(database, width)?;
    let mut loaded = Loaded::new(width);
    let rejects = options
        .rejects
        .is_some()
        .then(|| rejected::create(database));
    let mut rejects = rejects.transpose()?;
    let mut store = |record: Record| {
        if record.line < dialect.first_line || record.is_blank() {
            return Ok(());
        }
        loaded.check(&record, options.on_bad_row);
        let line = i64::try_from(record.line).unwrap_or(i64::MAX);
        if loaded.is_bad {
            if let Some(rejects) = &mut rejects {
                let reason = format!("{} values instead of {width}", record.fields.len());
                let row = rejected::row(&record.fields);
                rejects.execute((line, &reason, &row))?;
            }
            return Ok(());
        }
        let mut values = vec![ValueRef::Integer(line)];
        let fields: Vec<Field> = record.fields.into_iter().take(width).collect();
        let texts: Vec<&str> = fields
            .iter()
            .map(|field| plain(&field.text, options))
            .collect();
        for ((field, text), numbers) in fields.iter().zip(&texts).zip(&mut loaded.numbers) {
            if field.is_null() {
                values.push(ValueRef::Null);
                continue;
            }
            numbers.see(record.line, text);
            values.push(ValueRef::Text(text.as_bytes()));
        }
        values.resize(width + 1, ValueRef::Null);
        insert.execute(params_from_iter(values))?;
        Ok(())
    };
    let in_file = |error: Failure| error.during(path.display());
    progress.begin("reading", Unit::Bytes, 0, fs::metadata(path)?.len());
    let (mut reader, mut text) = (TextReader::open(path, encoding)?, String::new());
    let mut parser = Parser::new(dialect.separator, dialect.skips_blanks);
    loop {
        let more = reader.next(&mut text)?;
        parser.push(&text, &mut store).map_err(in_file)?;
        progress.reach(reader.read);
        if !more {
            break;
        }
    }
    parser.end(&mut store).map_err(in_file)?;
    loaded.report(path, options.on_bad_row, progress)?;
    let settled =
        Numbers::settle(&loaded.numbers, dialect.separator, options.decimal).map_err(in_file)?;
    Ok(Rows {
        columns: columns(&dialect, &loaded.numbers, &settled, progress),
        skipped: loaded.bad,
    })
}

/// Says how the beginning of the file is understood, if that may be wrong.
fn describe(
    path: &Path,
    encoding: &'static Encoding,
    dialect: &Dialect,
    options: &TextOptions,
    progress: &mut Progress,
) {
    if encoding != UTF_8 {
        progress.note(&format!(
            "{} is read as {}",
            path.display(),
            encoding.name()
        ));
    }
    for above in &dialect.above {
        progress.note(&format!("left out, above the header: {above}"));
    }
    let nameless = dialect.header.iter().filter(|name| name.is_empty()).count();
    if nameless > 0 && !options.no_header {
        progress.note(&format!(
            "line {0} is read as the header, and {nameless} of its names are empty. If the names \
             are below it, use --skip {0}",
            dialect.first_line - 1
        ));
    }
}

/// The columns of the table. Names those that are text because of one value.
fn columns(
    dialect: &Dialect,
    numbers: &[Numbers],
    settled: &[Kind],
    progress: &mut Progress,
) -> Vec<Column> {
    let names = table::unique_names(&dialect.header);
    let mut columns = Vec::new();
    for (at, ((name, kind), numbers)) in names.into_iter().zip(settled).zip(numbers).enumerate() {
        if let (Kind::Text, Some((line, text))) = (kind, numbers.exception()) {
            progress.note(&format!(
                "the column {name} is stored as text, because line {line} has {text:?}"
            ));
        }
        columns.push(Column {
            name,
            type_name: kind.type_name(),
            number: kind.expression(&format!("c{at}")),
        });
    }
    columns
}

fn plain<'t>(text: &'t str, options: &TextOptions) -> &'t str {
    if options.unescape_formulas {
        crate::transfer::formulas::unescape(text)
    } else {
        text
    }
}

fn sample(path: &Path, encoding: &'static Encoding) -> Result<String> {
    let (mut reader, mut sample, mut text) = (
        TextReader::open(path, encoding)?,
        String::new(),
        String::new(),
    );
    while sample.len() < SAMPLE_BYTES {
        let more = reader.next(&mut text)?;
        sample.push_str(&text);
        if !more {
            break;
        }
    }
    Ok(sample)
}

/// What was learnt from the rows.
struct Loaded {
    width: usize,
    numbers: Vec<Numbers>,
    /// The lines of the first bad rows, with their number of values.
    named: Vec<(u64, usize)>,
    /// The number of all bad rows.
    bad: u64,
    is_bad: bool,
}

impl Loaded {
    fn new(width: usize) -> Self {
        Self {
            width,
            numbers: vec![Numbers::default(); width],
            named: Vec::new(),
            bad: 0,
            is_bad: false,
        }
    }

    fn check(&mut self, record: &Record, policy: BadRows) {
        let fields = record.fields.len();
        let is_short = fields < self.width && policy != BadRows::Pad;
        self.is_bad = is_short || record.filled() > self.width;
        if self.is_bad {
            self.bad += 1;
            if self.named.len() < NAMED_ROWS {
                self.named.push((record.line, fields));
            }
        }
    }

    fn report(&self, path: &Path, policy: BadRows, progress: &mut Progress) -> Result<()> {
        if self.bad == 0 {
            return Ok(());
        }
        let named = self.named.iter();
        let lines: Vec<String> = named
            .map(|(line, fields)| format!("line {line} has {fields}"))
            .collect();
        let more = if self.bad > self.named.len() as u64 {
            ", ..."
        } else {
            ""
        };
        let text = format!(
            "{}: {} rows do not have {} values ({}{more})",
            path.display(),
            self.bad,
            self.width,
            lines.join(", ")
        );
        if policy == BadRows::Skip {
            progress.note(&format!("{text}; left out"));
            return Ok(());
        }
        Err(Failure::bad_data(format!(
            "{text}. Nothing was imported. --on-bad-row skip leaves them out, and pad fills short \
             rows"
        )))
    }
}
