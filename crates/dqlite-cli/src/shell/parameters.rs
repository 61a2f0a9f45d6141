//! The values of `--param` and `.param`, for the parameters of statements.

use std::collections::BTreeMap;

use dqlite_client::proto::sql::{Statement, Token, TokenKind, Tokens};
use dqlite_client::proto::{self, Value};
use dqlite_client::{Error, Params};

use crate::cli::failure::{Failure, Result};

/// The highest number of parameters that SQLite accepts.
const MAX_PARAMETERS: u32 = 32_766;

/// Values by name, without `:`, `@` or `$`. `?1` has the name `1`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parameters(BTreeMap<String, Value>);

impl Parameters {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Sets a value, which is given as an SQL literal or as plain text.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.0.insert(bare(name).to_owned(), parse(value));
    }

    /// Removes a value. Returns false if there is none.
    pub(crate) fn unset(&mut self, name: &str) -> bool {
        self.0.remove(bare(name)).is_some()
    }

    /// All names and values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// The values that a statement takes. An error names those that are missing.
    pub(crate) fn bind(&self, statement: &Statement<'_>) -> Result<Bound> {
        let wanted = &statement.parameters;
        if wanted.count > MAX_PARAMETERS {
            return Err(Failure::failed("the statement has too many parameters"));
        }
        let name = |number: u32| {
            let named = wanted.name_of(number);
            named.map_or_else(
                || format!("?{number}"),
                |name| String::from_utf8_lossy(name).into_owned(),
            )
        };
        let names: Vec<String> = (1..=wanted.count).map(name).collect();
        let missing = names.iter().filter(|name| !self.0.contains_key(bare(name)));
        let missing: Vec<&str> = missing.map(String::as_str).collect();
        if !missing.is_empty() {
            let text = format!(
                "no value for {}: set it with --param NAME=VALUE or .param set NAME VALUE",
                missing.join(", ")
            );
            return Err(Failure::failed(text));
        }
        let values = names
            .iter()
            .filter_map(|name| self.0.get(bare(name)).cloned());
        Ok(Bound(values.collect()))
    }
}

/// Values in the order of a statement.
#[derive(Clone, Debug)]
pub(crate) struct Bound(Vec<Value>);

impl Params for Bound {
    fn write(self, _: &proto::sql::Parameters<'_>, out: &mut proto::Params) -> Result<(), Error> {
        for value in &self.0 {
            out.push(value.as_ref())?;
        }
        Ok(())
    }
}

fn bare(name: &str) -> &str {
    name.strip_prefix([':', '@', '$', '#', '?']).unwrap_or(name)
}

/// Numbers, NULL, `'text'` and `x'00'` are literals. Everything else is text.
fn parse(text: &str) -> Value {
    let plain = || Value::Text(text.to_owned());
    if text.eq_ignore_ascii_case("null") {
        return Value::Null;
    }
    if let Ok(number) = text.parse() {
        return Value::Integer(number);
    }
    let is_number = text.bytes().any(|byte| byte.is_ascii_digit())
        && text.bytes().all(|byte| b"+-.eE0123456789".contains(&byte));
    if let (true, Ok(number)) = (is_number, text.parse()) {
        return Value::Float(number);
    }
    let tokens: Vec<Token<'_>> = Tokens::new(text.as_bytes()).take(3).collect();
    match tokens.as_slice() {
        [token] if is_quoted(token) => {
            let inner = text
                .trim()
                .get(1..text.trim().len() - 1)
                .unwrap_or_default();
            Value::Text(inner.replace("''", "'"))
        }
        [prefix, token] if prefix.is("x") && is_quoted(token) && prefix.end() == token.start => {
            let digits = token.text.get(1..token.text.len() - 1).unwrap_or_default();
            bytes(digits).map_or_else(plain, Value::Blob)
        }
        _ => plain(),
    }
}

fn is_quoted(token: &Token<'_>) -> bool {
    token.kind == TokenKind::Text && !token.open
}

fn bytes(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| {
        char::from(byte)
            .to_digit(16)
            .and_then(|digit| u8::try_from(digit).ok())
    };
    let pairs = digits.chunks(2).map(|pair| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use dqlite_client::proto::sql::statements;

    use super::*;

    #[test]
    fn literals_are_recognized() {
        for (text, value) in [
            ("7", Value::Integer(7)),
            ("-1.5", Value::Float(-1.5)),
            ("null", Value::Null),
            ("it''s", Value::Text("it''s".into())),
            ("'it''s'", Value::Text("it's".into())),
            ("x'0aFF'", Value::Blob(vec![10, 255])),
            ("x'0'", Value::Text("x'0'".into())),
            ("2026-12-22", Value::Text("2026-12-22".into())),
            ("inf", Value::Text("inf".into())),
        ] {
            assert_eq!(parse(text), value, "{text}");
        }
    }

    #[test]
    fn missing_values_are_named() {
        let mut parameters = Parameters::default();
        parameters.set(":id", "7");
        let statement = statements("SELECT :id, @name, ?3").next().unwrap();
        let error = parameters.bind(&statement).unwrap_err().to_string();
        assert!(error.starts_with("no value for @name, ?3:"), "{error}");
        parameters.set("name", "x");
        parameters.set("3", "y");
        assert_eq!(parameters.bind(&statement).unwrap().0.len(), 3);
    }
}
