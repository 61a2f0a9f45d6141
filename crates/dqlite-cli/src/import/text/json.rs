//! Files with JSON objects: one per line, or in an array. Their keys become columns.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use encoding_rs::Encoding;
use memchr::memchr3;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::decode::{self, TextReader};
use super::limits::{ItemLimit, MAX_COLUMNS, MAX_KEYS_BYTES};
use super::options::TextOptions;
use super::rows::{Cell, OnRow, Row, RowFile};
use super::target::TargetColumn;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::column::declared::Affinity;
use crate::file::input::Input;
use crate::format::JSON_MARK;

/// A file whose keys are known.
pub(super) struct JsonFile<'a> {
    input: &'a Input,
    encoding: &'static Encoding,
    keys: Keys,
}

/// The different keys of a file, in its order.
#[derive(Default)]
struct Keys {
    names: Vec<String>,
    positions: HashMap<String, usize>,
}

impl Keys {
    /// Finds the key that an object has at this place. Most objects have the order of the file.
    fn position(&self, place: usize, name: &str) -> Option<usize> {
        if self.names.get(place).is_some_and(|usual| usual == name) {
            return Some(place);
        }
        self.positions.get(name).copied()
    }

    fn add(&mut self, name: String) {
        self.positions.insert(name.clone(), self.names.len());
        self.names.push(name);
    }
}

impl<'a> JsonFile<'a> {
    /// Finds the keys, in the order of the file.
    pub(super) fn open(
        input: &'a Input,
        options: &TextOptions,
        existing: &[TargetColumn],
        progress: &mut Progress,
    ) -> Result<Self> {
        let encoding = decode::encoding_of(input, options.encoding.as_deref()).context(input)?;
        let mut keys = Keys::default();
        progress.begin("reading", Unit::Bytes, input.bytes);
        let (mut infinite_texts, mut keys_bytes) = (0, 0);
        let nans = each_object(input, encoding, progress, &mut |line, object| {
            for (place, (name, value)) in object.pairs.into_iter().enumerate() {
                if matches!(value.get(), "1e999" | "-1e999")
                    && let Some(column) = TargetColumn::find(existing, &name)
                    && column.affinity == Affinity::Text
                {
                    infinite_texts += 1;
                }
                if keys.position(place, &name).is_none() {
                    keys_bytes += name.len();
                    check_keys(line, keys.names.len() + 1, keys_bytes)?;
                    keys.add(name.into_owned());
                }
            }
            Ok(())
        })?;
        if nans > 0 {
            let values = counted(nans, "value");
            progress.note(&format!(
                "{input}: NaN is imported as NULL, because SQLite cannot store it: {values}"
            ));
        }
        if infinite_texts > 0 {
            let values = counted(infinite_texts, "value");
            progress.note(&format!(
                "{input}: Infinity is imported as the text 1e999 in a TEXT column: {values}"
            ));
        }

        if keys.names.is_empty() {
            // The export of an empty table has no names.
            for column in existing.iter().filter(|column| !column.is_generated) {
                keys.add(column.name.clone());
            }
        }
        if keys.names.is_empty() {
            return Err(Failure::damaged(format!("{input}: the file has no rows")));
        }
        Ok(Self {
            input,
            encoding,
            keys,
        })
    }
}

impl RowFile for JsonFile<'_> {
    fn header(&self) -> &[String] {
        &self.keys.names
    }

    fn separator(&self) -> Option<char> {
        None
    }

    fn read(&self, progress: &mut Progress, on_row: OnRow<'_>) -> Result<Vec<String>> {
        let mut last = 0;
        each_object(self.input, self.encoding, progress, &mut |line, object| {
            let texts = object.pairs.iter().map(|(_, value)| text(value.get()));
            let texts = texts
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| wrong(line, error))?;
            let mut cells = vec![Cell::Null; self.keys.names.len()];
            for (at, ((name, value), text)) in object.pairs.iter().zip(&texts).enumerate() {
                let place = self.keys.position(at, name).map(|at| &mut cells[at]);
                let Some(place @ Cell::Null) = place else {
                    return Err(wrong(line, format_args!("the key {name:?} appears twice")));
                };
                *place = match (cell(value.get(), text), object.marks(value)) {
                    (Cell::Text(text), 1) => Cell::MarkedText(text),
                    (Cell::Text(text), 2) => Cell::MarkedBlob(text),
                    (Cell::Number(text), 1) => Cell::MarkedNumber(text),
                    (cell, _) => cell,
                };
            }
            // Objects that share a line are numbered instead.
            last = line.max(last + 1);
            on_row(Row {
                line: last,
                cells: &cells,
                fits: true,
            })
        })?;
        Ok(Vec::new())
    }
}

/// Checks the different keys that the file has up to this line.
fn check_keys(line: i64, count: usize, bytes: usize) -> Result<()> {
    if count > MAX_COLUMNS {
        let text = format!("the file has more than the limit of {MAX_COLUMNS} different keys");
        return Err(wrong(line, text));
    }
    if bytes > MAX_KEYS_BYTES {
        let limit = MAX_KEYS_BYTES >> 20;
        let text = format!("the keys are larger than the limit of {limit} MiB");
        return Err(wrong(line, text));
    }
    Ok(())
}

/// An object with its keys in the order of the file, and its values as they are written.
struct Object<'t> {
    text: &'t str,
    pairs: Vec<(Cow<'t, str>, &'t RawValue)>,
}

impl Object<'_> {
    /// Counts the marks of an export after one of the values, which are parts of the text.
    fn marks(&self, value: &RawValue) -> usize {
        let start = value.get().as_ptr().addr() - self.text.as_ptr().addr();
        let after = &self.text[start + value.get().len()..];
        let rest = after.trim_start_matches(JSON_MARK);
        if rest.starts_with([',', '}']) {
            after.len() - rest.len()
        } else {
            0
        }
    }
}

struct Pairs<'t>(Vec<(Cow<'t, str>, &'t RawValue)>);

impl<'de> Deserialize<'de> for Pairs<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct PairVisitor;
        impl<'de> Visitor<'de> for PairVisitor {
            type Value = Pairs<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs<'de>, A::Error> {
                let mut pairs = Vec::new();
                while let Some((key, value)) = map.next_entry::<&RawValue, _>()? {
                    if pairs.len() == MAX_COLUMNS {
                        return Err(A::Error::custom(format_args!(
                            "the object has more than the limit of {MAX_COLUMNS} keys"
                        )));
                    }
                    pairs.push((text(key.get()).map_err(A::Error::custom)?, value));
                }
                Ok(Pairs(pairs))
            }
        }
        from.deserialize_map(PairVisitor)
    }
}

/// Follows strings and brackets, and so finds the end of an object without holding the whole file.
#[derive(Default)]
struct Nesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    /// Follows the present object up to its last bracket or a line break, but not beyond the text.
    /// Returns the number of these bytes.
    fn take_inner(&mut self, text: &[u8]) -> usize {
        let mut rest = text;
        while self.depth > 0 {
            if self.is_in_string && !self.is_escaped {
                rest = &rest[memchr3(b'"', b'\\', b'\n', rest).unwrap_or(rest.len())..];
            }
            match rest {
                [] | [b'\n', ..] => break,
                [b'}' | b']', ..] if self.depth == 1 && !self.is_in_string => break,
                [byte, after @ ..] => {
                    self.take(char::from(*byte));
                    rest = after;
                }
            }
        }
        text.len() - rest.len()
    }

    fn take(&mut self, char: char) {
        match char {
            _ if self.is_escaped => self.is_escaped = false,
            '\\' => self.is_escaped = self.is_in_string,
            '"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            '{' | '[' => self.depth += 1,
            '}' | ']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }
}

/// Passes on each object with the line where it begins. Returns the number of values that are NaN.
fn each_object(
    input: &Input,
    encoding: &'static Encoding,
    progress: &mut Progress,
    each: &mut dyn FnMut(i64, Object<'_>) -> Result<()>,
) -> Result<u64> {
    let mut nans = 0;
    let mut parse = |first: i64, text: &str| {
        let text = standard_numbers(text, &mut nans);
        let parsed = serde_json::from_str(&text).map_err(|error| {
            let below = i64::try_from(error.line()).unwrap_or(1) - 1;
            wrong(first + below, error)
        });
        let Pairs(pairs) = parsed?;
        each(first, Object { text: &text, pairs })
    };
    let limit = ItemLimit::find();
    let (mut nesting, mut object) = (Nesting::default(), String::new());
    let (mut line, mut first, mut is_in_array) = (1, 1, false);
    let read = TextReader::open(input, encoding)?.each_piece(progress, |mut text| {
        loop {
            let (inner, rest) = text.split_at(nesting.take_inner(text.as_bytes()));
            append(&mut object, inner, first, limit)?;

            let mut chars = rest.chars();
            let Some(char) = chars.next() else {
                return Ok(());
            };
            text = chars.as_str();
            line += i64::from(char == '\n');
            match char {
                _ if nesting.depth > 0 => {}
                '{' => first = line,
                '[' | ']' if is_in_array == (char == ']') => is_in_array = !is_in_array,
                ',' if is_in_array => {}
                ' ' | '\t' | '\r' | '\n' | '\u{feff}' => {}
                _ => {
                    return Err(wrong(
                        line,
                        format_args!("expected an object, found {char:?}"),
                    ));
                }
            }
            if nesting.depth > 0 || char == '{' {
                nesting.take(char);
                append(&mut object, char.encode_utf8(&mut [0; 4]), first, limit)?;
            }
            // No string has a line break, so that is an error that need not wait for the end.
            if nesting.depth == 0 && !object.is_empty() || nesting.is_in_string && char == '\n' {
                parse(first, &object)?;
                object.clear();
            }
        }
    });
    let ended = read.and_then(|()| match object.as_str() {
        "" if is_in_array => Err(wrong(line, "the array has no end")),
        "" => Ok(()),
        rest => parse(first, rest),
    });
    ended.context(input)?;
    Ok(nans)
}

/// Continues the object that begins in this line.
fn append(object: &mut String, text: &str, line: i64, limit: ItemLimit) -> Result<()> {
    if object.len() + text.len() > limit.bytes {
        let text = format!("the object that begins here is larger than {limit}");
        return Err(wrong(line, text));
    }
    object.push_str(text);
    Ok(())
}

/// Replaces the numbers that Python's `json` writes, but that are not JSON. They get the values
/// that SQLite's JSON functions give them. `nans` counts those that become null.
fn standard_numbers<'t>(text: &'t str, nans: &mut u64) -> Cow<'t, str> {
    if !text.contains("NaN") && !text.contains("Infinity") {
        return text.into();
    }

    // Each piece is a word and the character after it. Only whole words are replaced, or else
    // `1Infinity` would become the number `11e999`.
    let ends_word = |char: char| char.is_ascii_whitespace() || "{}[],:\"\\".contains(char);
    let (mut nesting, mut standard) = (Nesting::default(), String::with_capacity(text.len()));
    for piece in text.split_inclusive(ends_word) {
        let word = piece.strip_suffix(ends_word).unwrap_or(piece);
        standard.push_str(match word {
            _ if nesting.is_in_string => word,
            "Infinity" => "1e999",
            "-Infinity" => "-1e999",
            "NaN" => {
                *nans += 1;
                "null"
            }
            _ => word,
        });
        standard.push_str(&piece[word.len()..]);

        for char in piece.chars() {
            nesting.take(char);
        }
    }
    standard.into()
}

/// The position in serde's message counts from the object, so it is left out.
fn wrong(line: i64, reason: impl fmt::Display) -> Failure {
    let reason = reason.to_string();
    let reason = reason.split(" at line ").next().unwrap_or_default();
    Failure::damaged(format!("line {line}: {reason}. Nothing was imported"))
}

/// The content of a string, or an array or object without white space. Numbers keep their digits.
fn text(raw: &str) -> serde_json::Result<Cow<'_, str>> {
    Ok(match raw.as_bytes().first() {
        Some(b'"') if !raw.contains('\\') => raw[1..raw.len() - 1].into(),
        Some(b'"') => serde_json::from_str::<String>(raw)?.into(),
        Some(b'{' | b'[') => {
            let mut nesting = Nesting::default();
            let matters = |char: &char| {
                nesting.take(*char);
                nesting.is_in_string || !char.is_ascii_whitespace()
            };
            raw.chars().filter(matters).collect()
        }
        _ => raw.into(),
    })
}

fn cell<'t>(raw: &str, text: &'t str) -> Cell<'t> {
    match raw {
        "null" => Cell::Null,
        "true" => Cell::Number("1"),
        "false" => Cell::Number("0"),
        _ if raw.starts_with(['"', '{', '[']) => Cell::Text(text),
        _ => Cell::Number(text),
    }
}
