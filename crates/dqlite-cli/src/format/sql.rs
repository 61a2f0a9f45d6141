//! SQL that gives the same values again.

use std::io::{self, Write};

use super::value::{literal, quoted_name, quoted_text};
use super::{Format, Record, Style};

/// Writes INSERT statements.
pub(super) struct Insert {
    table: String,
    has_names: bool,
}

/// Writes literals, separated by commas.
pub(super) struct Quote {
    has_header: bool,
}

impl Insert {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            table: quoted_name(&style.table),
            has_names: style.has_headers(),
        }
    }
}

impl Quote {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            has_header: style.has_headers(),
        }
    }
}

impl Format for Insert {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        let names = if self.has_names {
            let names: Vec<String> = record.names.iter().map(|name| quoted_name(name)).collect();
            format!("({})", names.join(","))
        } else {
            String::new()
        };
        let mut line = format!("INSERT INTO {}{names} VALUES(", self.table).into_bytes();
        push_literals(record, &mut line);
        line.extend_from_slice(b");\n");
        out.write_all(&line)
    }
}

impl Format for Quote {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        if std::mem::take(&mut self.has_header) {
            let names = record.names.iter();
            let names: Vec<String> = names.map(|name| quoted_text(name)).collect();
            writeln!(out, "{}", names.join(","))?;
        }
        let mut line = Vec::new();
        push_literals(record, &mut line);
        line.push(b'\n');
        out.write_all(&line)
    }
}

fn push_literals(record: &Record<'_>, line: &mut Vec<u8>) {
    for (at, value) in record.values.iter().enumerate() {
        if at > 0 {
            line.push(b',');
        }
        line.extend_from_slice(&literal(*value));
    }
}
