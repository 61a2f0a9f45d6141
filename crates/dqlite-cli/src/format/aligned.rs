//! Tables with aligned columns.

use std::io::{self, Write};

use super::line::Line;
use super::{Format, Mode, Record, Style, text};
use crate::cli::terminal_text::{escaped_line, width};

/// The number of rows that decide the widths of the columns. Later rows may have longer cells.
const MEASURED_ROWS: usize = 1000;
/// The number of bytes of a blob that is shown on a terminal.
const MAX_SHOWN_CHARS: usize = 1000;

/// Writes tables.
pub(super) struct Aligned {
    style: Style,
    names: Vec<String>,
    /// The rows that are still to be measured.
    held: Vec<Vec<String>>,
    state: State,
}

enum State {
    Measuring,
    /// The widths are known, and the header is written.
    Writing(Vec<usize>),
    /// The table is too wide for the terminal.
    Lines(Line),
}

/// The characters around cells.
struct Frame {
    left: &'static str,
    between: &'static str,
    right: &'static str,
}

impl Aligned {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            style: style.clone(),
            names: Vec::new(),
            held: Vec::new(),
            state: State::Measuring,
        }
    }

    fn cells(&self, record: &Record<'_>) -> Vec<String> {
        let cell = |value| {
            let text = text(value).unwrap_or_else(|| self.style.null.clone());
            let text = escaped_line(&text);
            match text.char_indices().nth(MAX_SHOWN_CHARS) {
                Some((end, _)) if self.style.width.is_some() => format!("{}…", &text[..end]),
                _ => text.into_owned(),
            }
        };
        record.values.iter().copied().map(cell).collect()
    }

    /// Ends the measurement: writes the header and the rows.
    fn settle(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let widths: Vec<usize> = (0..self.names.len())
            .map(|at| {
                let names = self.names.get(at).map(|name| width(name));
                let cells = self.held.iter().filter_map(|row| row.get(at));
                let widest = cells.map(|cell| width(cell)).chain(names).max();
                let chosen = self.style.widths.get(at).filter(|chosen| **chosen > 0);
                chosen.copied().or(widest).unwrap_or_default()
            })
            .collect();
        let total: usize = widths.iter().map(|width| width + 3).sum::<usize>() + 1;
        let mut held = std::mem::take(&mut self.held);
        if self.style.width.is_some_and(|terminal| total > terminal) {
            let mut lines = Line::new(&self.style);
            for row in &held {
                lines.cells(&self.names, row, out)?;
            }
            self.state = State::Lines(lines);
            return Ok(());
        }
        if !self.style.widths.is_empty() {
            for row in held.iter_mut().chain([&mut self.names]) {
                cut_all(row, &widths);
            }
        }
        if self.style.has_headers() {
            self.header(&widths, out)?;
        } else if let Some(rule) = self.rule(Edge::Top, &widths) {
            writeln!(out, "{rule}")?;
        }
        for row in &held {
            self.write(row, &widths, out)?;
        }
        self.state = State::Writing(widths);
        Ok(())
    }

    fn header(&self, widths: &[usize], out: &mut dyn Write) -> io::Result<()> {
        if let Some(rule) = self.rule(Edge::Top, widths) {
            writeln!(out, "{rule}")?;
        }
        let centered = self.style.mode != Mode::Column;
        let names = self.names.iter().zip(widths);
        let names = names.map(|(name, column)| {
            let free = column - width(name);
            let before = if centered { free / 2 } else { 0 };
            format!("{}{name}", " ".repeat(before))
        });
        self.write(&names.collect::<Vec<_>>(), widths, out)?;
        if let Some(rule) = self.rule(Edge::Middle, widths) {
            writeln!(out, "{rule}")?;
        }
        Ok(())
    }

    fn write(&self, row: &[String], widths: &[usize], out: &mut dyn Write) -> io::Result<()> {
        let frame = self.frame();
        let mut line = frame.left.to_owned();
        for (at, (cell, column)) in row.iter().zip(widths).enumerate() {
            if at > 0 {
                line.push_str(frame.between);
            }
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', column.saturating_sub(width(cell))));
        }
        line.push_str(frame.right);
        writeln!(out, "{}", line.trim_end_matches(' '))
    }

    const fn frame(&self) -> Frame {
        let (left, between, right) = match self.style.mode {
            Mode::Box => ("│ ", " │ ", " │"),
            Mode::Column => ("", "  ", ""),
            _ => ("| ", " | ", " |"),
        };
        Frame {
            left,
            between,
            right,
        }
    }

    /// The horizontal line at an edge; `None` if the mode has none there.
    fn rule(&self, edge: Edge, widths: &[usize]) -> Option<String> {
        let (left, dash, between, right) = match (self.style.mode, edge) {
            (Mode::Box, Edge::Top) => ("┌─", "─", "─┬─", "─┐"),
            (Mode::Box, Edge::Middle) => ("├─", "─", "─┼─", "─┤"),
            (Mode::Box, Edge::Bottom) => ("└─", "─", "─┴─", "─┘"),
            (Mode::Column, Edge::Middle) => ("", "-", "  ", ""),
            (Mode::Markdown, Edge::Middle) => ("|-", "-", "-|-", "-|"),
            (Mode::Table, _) => ("+-", "-", "-+-", "-+"),
            _ => return None,
        };
        let dashes: Vec<String> = widths.iter().map(|width| dash.repeat(*width)).collect();
        Some(format!("{left}{}{right}", dashes.join(between)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Edge {
    Top,
    Middle,
    Bottom,
}

impl Format for Aligned {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        if self.names.is_empty() {
            let names = record
                .names
                .iter()
                .map(|name| escaped_line(name).into_owned());
            self.names = names.collect();
        }
        let mut cells = self.cells(record);
        match &mut self.state {
            State::Measuring => {
                self.held.push(cells);
                if self.held.len() == MEASURED_ROWS {
                    self.settle(out)?;
                }
                Ok(())
            }
            State::Lines(lines) => lines.cells(&self.names, &cells, out),
            State::Writing(widths) => {
                let widths = std::mem::take(widths);
                if self.style.width.is_some() || !self.style.widths.is_empty() {
                    cut_all(&mut cells, &widths);
                }
                let written = self.write(&cells, &widths, out);
                self.state = State::Writing(widths);
                written
            }
        }
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        if let State::Measuring = self.state {
            self.settle(out)?;
        }
        if let State::Writing(widths) = &self.state
            && let Some(rule) = self.rule(Edge::Bottom, widths)
        {
            writeln!(out, "{rule}")?;
        }
        Ok(())
    }
}

fn cut_all(row: &mut [String], widths: &[usize]) {
    for (cell, column) in row.iter_mut().zip(widths) {
        cut(cell, *column);
    }
}

/// Shortens a cell to the width of its column.
fn cut(cell: &mut String, column: usize) {
    if width(cell) <= column {
        return;
    }
    while width(cell) >= column.max(1) {
        cell.pop();
    }
    cell.push('…');
}
