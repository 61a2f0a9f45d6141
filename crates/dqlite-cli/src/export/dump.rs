//! A database as SQL text that loads into SQLite and into dqlite.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::io::{self, Write};

use dqlite_proto::sql::{TokenKind, Tokens};
use rusqlite::types::ValueRef;

use super::stored_text;
use crate::cli::failure::Result;
use crate::file::reader::Reader;
use crate::file::schema::{Content, Schema, Table};
use crate::format::{literal, quoted_name, quoted_text};

/// Writes the tables whose names match a pattern of LIKE, with all that belongs to them. Without
/// patterns, it writes all.
///
/// If the rows of a table cannot be read, the rest is written first and the error names it.
pub(crate) fn write(
    source: &mut impl Reader,
    patterns: &[&str],
    out: &mut dyn Write,
) -> Result<()> {
    let schema = Schema::read(source, patterns.iter().copied())?;
    writeln!(out, "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;")?;
    for table in &schema.tables {
        write_statement(&table.sql, out)?;
    }
    write_tables(source, &schema, out)?;
    let objects = schema.indexes.iter().chain(&schema.others);
    for sql in schema
        .settings
        .iter()
        .chain(objects.map(|object| &object.sql))
    {
        write_statement(sql, out)?;
    }
    for (pragma, value) in schema.numbers {
        if value != 0 && patterns.is_empty() {
            writeln!(out, "PRAGMA {pragma}={value};")?;
        }
    }
    writeln!(out, "COMMIT;")?;
    schema.require_all_rows()
}

/// Writes only the INSERT statements of these tables.
pub(crate) fn write_only_rows(
    source: &mut impl Reader,
    patterns: &[&str],
    out: &mut dyn Write,
) -> Result<()> {
    let schema = Schema::read(source, patterns.iter().copied())?;
    write_tables(source, &schema, out)?;
    schema.require_all_rows()
}

fn write_tables(source: &mut impl Reader, schema: &Schema, out: &mut dyn Write) -> Result<()> {
    for table in &schema.tables {
        match &table.content {
            Content::Rows => write_rows(source, table, out)?,
            Content::Recovered(documents) => write_rows(&mut &*documents, table, out)?,
            Content::None | Content::Unreadable => {}
        }
    }
    Ok(())
}

fn write_statement(sql: &str, out: &mut dyn Write) -> io::Result<()> {
    // SQLite keeps a comment at the end of a view or an index.
    let last = Tokens::new(sql.as_bytes()).last();
    let end = match last.filter(|token| token.kind == TokenKind::Comment) {
        Some(comment) if comment.text.starts_with(b"--") => "\n",
        Some(comment) if comment.open => "*/",
        _ => "",
    };
    writeln!(out, "{sql}{end};")
}

fn write_rows(source: &mut impl Reader, table: &Table, out: &mut dyn Write) -> Result<()> {
    let mut target = quoted_name(&table.name);
    let mut columns = table.columns.as_slice();
    if let Some(row_id) = table.hidden_row_id() {
        // Rows that are numbered from 1 get their numbers again.
        let sql = format!("SELECT min({row_id}) <> 1 OR max({row_id}) <> count(*) FROM {target}");
        if table.is_virtual() || source.integer(&sql)? != 0 {
            target = format!("{target}({})", columns.join(","));
        } else {
            columns = columns.get(1..).unwrap_or_default();
        }
    }
    // A text arrives as a blob, because the protocol and `quote` end it at a NUL.
    let value = |name: &String| match table.marker_of(name) {
        Some(marker) => format!("'{marker}(' || quote({name}) || ')'"),
        None => format!(
            "CASE typeof({name}) WHEN 'text' THEN CAST({name} AS BLOB) WHEN 'integer' THEN {name} \
             ELSE quote({name}) END"
        ),
    };
    let select = table.select_as(columns.iter().map(value));
    let encoding = source.texts(stored_text::ENCODING)?.concat();

    let start = format!("INSERT INTO {target} VALUES(");
    source.each_row(&select, &mut |row| {
        for (at, value) in row.iter().enumerate() {
            out.write_all(if at == 0 { start.as_bytes() } else { b"," })?;
            match value {
                ValueRef::Blob(text) => {
                    out.write_all(&text_literal(&stored_text::to_utf8(text, &encoding)))?;
                }
                ValueRef::Integer(number) => {
                    out.write_all(number.format_into(&mut NumBuffer::new()).as_bytes())?;
                }
                quoted => out.write_all(quoted.as_bytes()?)?,
            }
        }
        Ok(out.write_all(b");\n")?)
    })
}

/// A literal without carriage returns, which shells remove at the end of a line.
fn text_literal(bytes: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(bytes) {
        Ok(text) if text.contains('\r') && !text.contains('\0') => {
            let mut mark = "\\r".to_owned();
            while text.contains(&mark) {
                mark.push('r');
            }
            let marked = quoted_text(&text.replace('\r', &mark));
            let sql = format!("replace({marked},'{mark}',char(13))");
            sql.into_bytes().into()
        }
        _ => literal(dqlite_proto::ValueRef::Text(bytes)),
    }
}
