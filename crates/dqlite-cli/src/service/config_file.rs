//! The configuration file: node options in TOML.

use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_control::Options;
use dqlite_control::options::{Complaint, find};
use memchr::memchr_iter;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::option_flags::seconds;
use crate::cli::failure::{Context as _, Failure, Result};

/// The options, with the line of each.
#[derive(Debug, Default)]
pub(super) struct ConfigFile {
    name: String,
    pub(super) options: Options,
    lines: HashMap<String, usize>,
}

impl ConfigFile {
    /// Reads a file. The values are checked later, together with those of the command line.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let text =
            whole_file::read_text(path, Limit::SETTINGS).context(format_args!("read {name}"))?;
        Self::parse(name, &text)
    }

    fn parse(name: String, text: &str) -> Result<Self> {
        let line_ends: Vec<usize> = memchr_iter(b'\n', text.as_bytes()).collect();
        let table = DeTable::parse(text).map_err(|error| {
            let line = line(&line_ends, error.span());
            Failure::usage(format!("{name}:{line}: {}", error.message()))
        })?;
        let mut file = Self {
            name,
            ..Self::default()
        };
        for (key, value) in table.into_inner() {
            let line = line(&line_ends, Some(key.span()));
            let key = key.into_inner().into_owned();
            file.lines.insert(key.clone(), line);

            let value = option_value(&key, value.into_inner());
            file.options.insert(key, value);
        }
        Ok(file)
    }

    /// Call this for an option whose value comes from elsewhere.
    pub(super) fn forget_line(&mut self, option: &str) {
        self.lines.remove(option);
    }

    /// Describes wrong options, with their lines if they are in the file.
    pub(super) fn explain(&self, complaints: &[Complaint]) -> String {
        let explain = |complaint: &Complaint| match self.lines.get(&complaint.option) {
            Some(line) => format!("{}:{line}: {complaint}", self.name),
            None => complaint.to_string(),
        };
        let all: Vec<String> = complaints.iter().map(explain).collect();
        all.join("\n")
    }
}

/// The number of the line in which a range begins.
fn line(line_ends: &[usize], range: Option<Range<usize>>) -> usize {
    let start = range.map_or(0, |range| range.start);
    1 + line_ends.partition_point(|end| *end < start)
}

/// The value of an option. A duration may be a text with a unit, such as `"5m"`.
fn option_value(name: &str, value: DeValue<'_>) -> Value {
    if let (Some(option), DeValue::String(text)) = (find(name), &value)
        && let Some(seconds) = seconds(option, text)
    {
        return seconds;
    }
    json(value)
}

fn json(value: DeValue<'_>) -> Value {
    match value {
        DeValue::Boolean(value) => value.into(),
        DeValue::String(text) => text.into_owned().into(),
        DeValue::Integer(number) => {
            let (text, radix) = (number.as_str(), number.radix());
            let unsigned = u64::from_str_radix(text, radix).map(Value::from);
            let signed = || i64::from_str_radix(text, radix).map(Value::from);
            unsigned
                .or_else(|_| signed())
                .unwrap_or_else(|_| text.into())
        }
        DeValue::Float(number) => {
            let text = number.as_str();
            text.parse::<f64>()
                .map_or_else(|_| text.into(), Value::from)
        }
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Array(items) => items
            .into_iter()
            .map(|item| json(item.into_inner()))
            .collect(),
        DeValue::Table(table) => {
            let fields = table.into_iter();
            let field = |(key, value): (toml::Spanned<_>, toml::Spanned<_>)| {
                let key: std::borrow::Cow<'_, str> = key.into_inner();
                (key.into_owned(), json(value.into_inner()))
            };
            Value::Object(fields.map(field).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_have_the_types_of_toml() {
        let text = "address = 'h:1'\ncluster = [\n 'h:1',\n]\nvoters = 1_0\noffline_after = 1.5\n\
                    unix_socket = false\nnode_id = 18446744073709551615\n[env]\nA = 'b'\n";
        let file = ConfigFile::parse("f".to_owned(), text).unwrap();
        let expected = json!({
            "address": "h:1", "cluster": ["h:1"], "voters": 10, "offline_after": 1.5,
            "unix_socket": false, "node_id": 18_446_744_073_709_551_615_u64, "env": { "A": "b" },
        });
        assert_eq!(Value::Object(file.options), expected);
        assert_eq!(file.lines["voters"], 5);
    }

    #[test]
    fn durations_may_have_a_unit() {
        let text = "offline_after = '5m'\nstop_timeout = 'soon'\ndata_dir = '5m'\n";
        let file = ConfigFile::parse("f".to_owned(), text).unwrap();
        let expected = json!({ "offline_after": 300.0, "stop_timeout": "soon", "data_dir": "5m" });
        assert_eq!(Value::Object(file.options), expected);
    }

    #[test]
    fn mistakes_have_a_line() {
        let error = ConfigFile::parse("f".to_owned(), "a = 1\nb = \n").unwrap_err();
        assert!(error.to_string().starts_with("f:2: "), "{error}");
        let file = ConfigFile::parse("f".to_owned(), "\nvoter = 1").unwrap();
        let wrong = Complaint::new("voter", &json!(1), "unknown option");
        let other = Complaint::new("address", &json!(1), "must be HOST:PORT");
        let text = "f:2: voter = 1: unknown option\naddress = 1: must be HOST:PORT";
        assert_eq!(file.explain(&[wrong, other]), text);
    }
}
