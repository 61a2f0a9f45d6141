//! Files with a JSON object per line. Their keys become columns.

use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use rusqlite::params_from_iter;
use rusqlite::types::ValueRef;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;

use super::table::{self, Column, Rows};
use crate::transfer::database::Database;
use crate::transfer::failure::{Failure, Result};
use crate::transfer::progress::{Progress, Unit};

/// An object with its keys in the order of the file.
struct Object(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Pairs;
        impl<'de> Visitor<'de> for Pairs {
            type Value = Object;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Object(pairs))
            }
        }
        from.deserialize_map(Pairs)
    }
}

/// Loads the objects of a file into the table [`table::RAW`].
pub(super) fn load(database: &Database, path: &Path, progress: &mut Progress) -> Result<Rows> {
    let mut columns: Vec<Column> = Vec::new();
    let bytes = fs::metadata(path)?.len();
    progress.begin("reading", Unit::Bytes, 0, bytes * 2);
    each_object(path, progress, |_, object| {
        for (name, value) in object.0 {
            let type_name = type_of(&value);
            match columns.iter_mut().find(|column| column.name == name) {
                Some(column) if type_name.is_empty() || column.type_name == type_name => {}
                Some(column) if column.type_name.is_empty() => column.type_name = type_name,
                // Values of several types are stored as they are.
                Some(column) => column.type_name = "ANY",
                None => columns.push(Column {
                    name,
                    type_name,
                    number: None,
                }),
            }
        }
        Ok(())
    })?;
    if columns.is_empty() {
        return Err(Failure::bad_data(format!(
            "{}: the file has no rows",
            path.display()
        )));
    }
    for column in &mut columns {
        if column.type_name == "ANY" {
            column.type_name = "";
        }
    }
    let mut insert = table::create_raw(database, columns.len())?;
    each_object(path, progress, |line, object| {
        let line = ValueRef::Integer(i64::try_from(line).unwrap_or(i64::MAX));
        let nested: Vec<String> = object
            .0
            .iter()
            .map(|(_, value)| nested_text(value))
            .collect();
        let mut values = vec![ValueRef::Null; columns.len() + 1];
        for ((name, value), nested) in object.0.iter().zip(&nested) {
            let at = columns.iter().position(|column| column.name == *name);
            if let Some(place) = at.and_then(|at| values.get_mut(at + 1)) {
                *place = local(value, nested);
            }
        }
        if let Some(first) = values.first_mut() {
            *first = line;
        }
        insert.execute(params_from_iter(values))?;
        Ok(())
    })?;
    Ok(Rows {
        columns,
        skipped: 0,
    })
}

fn each_object(
    path: &Path,
    progress: &mut Progress,
    mut each: impl FnMut(u64, Object) -> Result<()>,
) -> Result<()> {
    let (mut lines, mut text) = (BufReader::new(File::open(path)?), Vec::new());
    for line in 1.. {
        text.clear();
        let bytes = lines.read_until(b'\n', &mut text)?;
        if bytes == 0 {
            break;
        }
        progress.add(bytes as u64);
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
        if text.trim_ascii().is_empty() {
            continue;
        }
        let object = serde_json::from_slice(text).map_err(|error| {
            let place = format!("{}:{line}:{}", path.display(), error.column());
            Failure::bad_data(format!("{place}: {error}. Nothing was imported"))
        })?;
        each(line, object)?;
    }
    Ok(())
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "",
        Value::Number(number) if number.is_f64() => "REAL",
        Value::Bool(_) | Value::Number(_) => "INTEGER",
        _ => "TEXT",
    }
}

/// Arrays, objects and numbers that SQLite has not are stored as text.
fn nested_text(value: &Value) -> String {
    match value {
        Value::Array(_) | Value::Object(_) => value.to_string(),
        Value::Number(number) if number.is_u64() && !number.is_i64() => number.to_string(),
        _ => String::new(),
    }
}

fn local<'v>(value: &'v Value, nested: &'v str) -> ValueRef<'v> {
    match value {
        Value::Null => ValueRef::Null,
        Value::Bool(value) => ValueRef::Integer(i64::from(*value)),
        Value::String(text) => ValueRef::Text(text.as_bytes()),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(number), _) => ValueRef::Integer(number),
            (None, Some(number)) if nested.is_empty() => ValueRef::Real(number),
            _ => ValueRef::Text(nested.as_bytes()),
        },
        _ => ValueRef::Text(nested.as_bytes()),
    }
}
