//! Recognizes a file of `dqlite export`, about which an import need not guess. No I/O.
//!
//! A guess can be wrong for some text: a column of `a;b` looks like two columns, and one of `"1,5"`
//! like numbers. An export has no mark, but few other files have exactly its header and its quotes.

use super::escapes;
use super::records::{Field, Record, records_of_sample};
use crate::export::row_writer::{
    ExportFormat, RowWriter, SEPARATORS, has_quotes_in_csv, has_quotes_in_tsv,
};

/// Returns the first records of a file, if an export with this separator may have written them.
pub(super) fn records(sample: &str, separator: char) -> Option<Vec<Record>> {
    let format = match separator {
        ',' => ExportFormat::Csv,
        '\t' => ExportFormat::Tsv,
        _ => return None,
    };
    let records = records_of_sample(sample, separator, true);
    let (header, rows) = records.split_first()?;

    // This excludes a byte order mark, a title, and other separators, line ends and quotes.
    let name = |field: &Field| match format {
        ExportFormat::Tsv => escapes::unescape(&field.text).into_owned(),
        _ => field.text.clone(),
    };
    let names: Vec<String> = header.fields.iter().map(name).collect();
    let mut line = Vec::new();
    RowWriter::new(format, true)
        .header(&names, &mut line)
        .ok()?;
    if !sample.as_bytes().starts_with(&line) {
        return None;
    }

    let width = names.len();
    let is_own = |row: &Record| {
        row.fields.len() == width && row.fields.iter().all(|it| is_own_field(it, format, width))
    };
    rows.iter().all(is_own).then_some(records)
}

fn is_own_field(field: &Field, format: ExportFormat, width: usize) -> bool {
    let text = field.text.as_str();
    match (format, field.is_quoted) {
        (ExportFormat::Tsv, true) => {
            !text.contains(['\t', '\r', '\n']) && has_quotes_in_tsv(text.as_bytes())
        }
        (ExportFormat::Tsv, false) => true,
        (_, true) => has_quotes_in_csv(text),
        // Below a title of one word, these are the rows of another separator.
        (_, false) if width == 1 && text.contains(SEPARATORS) => false,
        (_, false) => text.bytes().all(|byte| byte.is_ascii_graphic()),
    }
}
