//! Values as text.

use std::borrow::Cow;

use dqlite_client::proto::ValueRef;

/// The notation of blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blob {
    /// `0a1b`
    Hex,
    /// `x'0a1b'`
    Literal,
    /// As text.
    Raw,
}

/// The text of a value as `sqlite3` shows it; `None` for NULL.
pub(super) fn bytes(value: ValueRef<'_>, blob: Blob) -> Option<Cow<'_, [u8]>> {
    Some(match value {
        ValueRef::Null => return None,
        ValueRef::Text(text) | ValueRef::Iso8601(text) => Cow::Borrowed(text),
        ValueRef::Blob(bytes) => match blob {
            Blob::Hex => hex(bytes).into_bytes().into(),
            Blob::Literal => format!("x'{}'", hex(bytes)).into_bytes().into(),
            Blob::Raw => Cow::Borrowed(bytes),
        },
        ValueRef::Float(number) => real(number).into_bytes().into(),
        ValueRef::Integer(number) | ValueRef::UnixTime(number) => {
            number.to_string().into_bytes().into()
        }
        ValueRef::Boolean(number) => number.cast_signed().to_string().into_bytes().into(),
    })
}

/// The text of a value in tables; `None` for NULL.
pub(crate) fn text(value: ValueRef<'_>) -> Option<String> {
    let bytes = bytes(value, Blob::Literal)?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The value as an SQL literal.
pub(crate) fn literal(value: ValueRef<'_>) -> Cow<'_, [u8]> {
    match value {
        ValueRef::Null => Cow::Borrowed(b"NULL"),
        ValueRef::Text(text) | ValueRef::Iso8601(text)
            if text.contains(&0) || str::from_utf8(text).is_err() =>
        {
            format!("CAST(X'{}' AS TEXT)", hex(text))
                .into_bytes()
                .into()
        }
        ValueRef::Text(text) | ValueRef::Iso8601(text) => quoted(text, b'\'').into(),
        ValueRef::Blob(bytes) => format!("X'{}'", hex(bytes)).into_bytes().into(),
        ValueRef::Float(number) if number.is_infinite() => {
            let sign = if number < 0.0 { "-" } else { "" };
            format!("{sign}1e999").into_bytes().into()
        }
        number => bytes(number, Blob::Literal).unwrap_or_default(),
    }
}

/// A name in SQL, in quotes if it needs them.
pub(crate) fn quoted_name(name: &str) -> String {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_plain = name.bytes().all(is_word)
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && !name.is_empty()
        && !super::keywords::is_keyword(name);
    if is_plain {
        return name.to_owned();
    }
    dqlite_proto::sql::quote_identifier(name)
}

/// A text as an SQL literal.
pub(crate) fn quoted_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn quoted(text: &[u8], quote: u8) -> Vec<u8> {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    quoted.push(quote);
    for byte in text {
        quoted.push(*byte);
        if *byte == quote {
            quoted.push(quote);
        }
    }
    quoted.push(quote);
    quoted
}

/// Bytes in hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |half: u8| char::from(DIGITS[usize::from(half)]);
    let mut hex = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        hex.extend([digit(byte >> 4), digit(byte & 15)]);
    }
    hex
}

/// A number in SQLite's notation, with as many digits as are needed to read it back.
pub(crate) fn real(number: f64) -> String {
    /// Numbers with more digits before the point have an exponent.
    const MAX_PLAIN_EXPONENT: i32 = 14;
    if number.is_nan() || number.is_infinite() {
        return if number < 0.0 { "-Inf" } else { "Inf" }.to_owned();
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..=MAX_PLAIN_EXPONENT).contains(&exponent) {
        return format!("{number:?}");
    }
    let point = if digits.contains('.') { "" } else { ".0" };
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}{point}e{sign}{:02}", exponent.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_sqlite_does() {
        for (number, text) in [
            (1.0, "1.0"),
            (-0.5, "-0.5"),
            (0.0001, "0.0001"),
            (1e-5, "1.0e-05"),
            (1e100, "1.0e+100"),
            (123_456_789_012_345.0, "123456789012345.0"),
            (1e15, "1.0e+15"),
            (0.1 + 0.2, "0.30000000000000004"),
            (f64::NEG_INFINITY, "-Inf"),
        ] {
            assert_eq!(real(number), text);
        }
    }

    #[test]
    fn literals_reload_to_the_same_value() {
        assert_eq!(&*literal(ValueRef::Float(f64::INFINITY)), b"1e999");
        assert_eq!(&*literal(ValueRef::Text(b"\xff")), b"CAST(X'ff' AS TEXT)");
        assert_eq!(quoted_name("a b"), "\"a b\"");
        assert_eq!(quoted_name("order"), "\"order\"");
        assert_eq!(quoted_name("orders"), "orders");
    }
}
