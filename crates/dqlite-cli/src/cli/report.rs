//! The output of commands that report: a table for people, or JSON for programs.

use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::Value;

use super::failure::Result;
use super::terminal_text::{escaped_line, width};

/// Prints a value as one JSON document on stdout.
pub(crate) fn print_json(value: &impl Serialize) -> Result<()> {
    let mut out = io::stdout().lock();
    // An error of serde_json hides its I/O error, and a closed pipe has its own exit status.
    serde_json::to_writer_pretty(&mut out, value).map_err(io::Error::from)?;
    writeln!(out)?;
    Ok(out.flush()?)
}

/// Prints rows below a header on stdout, in aligned columns.
pub(crate) fn print_table(header: &[&str], rows: &[Vec<String>]) -> Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(table(header, rows).as_bytes())?;
    Ok(out.flush()?)
}

fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let header = header.iter().map(|name| name.to_uppercase()).collect();
    let safe = |row: &Vec<String>| row.iter().map(|cell| escaped_line(cell).into()).collect();
    let lines: Vec<Vec<String>> = std::iter::once(header)
        .chain(rows.iter().map(safe))
        .collect();
    let columns = lines.iter().map(Vec::len).max().unwrap_or_default();
    let widths: Vec<usize> = (0..columns)
        .map(|at| {
            let cells = lines.iter().filter_map(|line| line.get(at));
            cells.map(|cell| width(cell)).max().unwrap_or_default()
        })
        .collect();
    let mut text = String::new();
    for line in &lines {
        let mut padding = 0;
        for (cell, column) in line.iter().zip(&widths) {
            text.extend(std::iter::repeat_n(' ', padding));
            text.push_str(cell);
            padding = column.saturating_sub(width(cell)) + 2;
        }
        text.truncate(text.trim_end_matches(' ').len());
        text.push('\n');
    }
    text
}

/// The result of a command, for people and for programs.
pub(crate) struct Report {
    pub(crate) text: String,
    pub(crate) json: Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [
            vec!["h1:9001".to_owned(), "voter".to_owned()],
            vec!["日本:9001".to_owned(), "\u{1b}[0m".to_owned()],
        ];
        let expected = "ADDRESS    ROLE\nh1:9001    voter\n日本:9001  \\x1b[0m\n";
        assert_eq!(table(&["address", "role"], &rows), expected);
    }
}
