//! `name = value`, for wide rows.

use std::io::{self, Write};

use super::{Format, Record, Style, text};
use crate::cli::terminal_text::{escaped_line, width};

/// The minimum width of names, as in `sqlite3`.
const MIN_WIDTH: usize = 5;

/// Writes a value per line.
pub(super) struct Line {
    null: String,
    is_first: bool,
}

impl Line {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            null: style.null.clone(),
            is_first: true,
        }
    }

    /// Writes a row whose texts are safe for terminals.
    pub(super) fn cells(
        &mut self,
        names: &[String],
        cells: &[String],
        out: &mut dyn Write,
    ) -> io::Result<()> {
        if !std::mem::take(&mut self.is_first) {
            writeln!(out)?;
        }
        let widest = names.iter().map(|name| width(name)).max();
        let column = widest.unwrap_or_default().max(MIN_WIDTH);
        for (name, cell) in names.iter().zip(cells) {
            let padding = " ".repeat(column.saturating_sub(width(name)));
            writeln!(out, "{padding}{name} = {cell}")?;
        }
        Ok(())
    }
}

impl Format for Line {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        let names = record
            .names
            .iter()
            .map(|name| escaped_line(name).into_owned());
        let cell = |value| {
            let text = text(value).unwrap_or_else(|| self.null.clone());
            escaped_line(&text).into_owned()
        };
        let cells: Vec<String> = record.values.iter().copied().map(cell).collect();
        self.cells(&names.collect::<Vec<_>>(), &cells, out)
    }
}
