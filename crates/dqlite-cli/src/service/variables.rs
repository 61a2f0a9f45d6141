//! Node options from the environment: `DQLITE_NODE_DATA_DIR` is `data_dir`.
//!
//! The prefix keeps them apart from the variables of clients, such as `DQLITE_TLS_CERT`.

use std::ffi::OsString;

use dqlite_control::Options;
use dqlite_control::options::find;

use super::option_flags::value;

const PREFIX: &str = "DQLITE_NODE_";

/// The variables that have the prefix.
#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) options: Options,
    /// These name no option. That is no error: Kubernetes sets variables by the names of services.
    pub(super) unknown: Vec<String>,
}

impl Variables {
    /// Reads the values as those of flags. An empty one counts as not set.
    pub(super) fn read(environment: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let mut found = Self::default();
        for (name, text) in environment.filter(|(_, text)| !text.is_empty()) {
            let (name, text) = (name.to_string_lossy(), text.to_string_lossy());
            let Some(option) = option_name(&name) else {
                continue;
            };
            match find(&option) {
                Some(option) => {
                    found
                        .options
                        .insert(option.name.to_owned(), value(option, &text));
                }
                None => found.unknown.push(name.into_owned()),
            }
        }
        found
    }
}

/// The variable that sets an option.
pub(super) fn name(option: &str) -> String {
    format!("{PREFIX}{}", option.to_uppercase())
}

/// The option that a variable would set; `None` if it lacks the prefix.
pub(super) fn option_name(variable: &str) -> Option<String> {
    variable.strip_prefix(PREFIX).map(str::to_lowercase)
}

/// The warning for a variable that has the prefix, and names no option.
pub(super) fn ignored(variable: &str) -> String {
    format!("{variable} is ignored: it names no option; see `dqlite serve --help`")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn variables_are_read_by_type() {
        let environment = [
            ("DQLITE_NODE_CLUSTER", "a:1, b:1"),
            ("DQLITE_NODE_ELASTIC", "true"),
            ("DQLITE_NODE_ADMIN_TOKEN", "1234567890123456"),
            ("DQLITE_NODE_WEIGHT", ""),
            ("DQLITE_NODE_PORT", "tcp://10.0.0.1:9001"),
            ("DQLITE_TLS_CERT", "/of/a/client"),
        ];
        let pairs = environment.map(|(name, text)| (name.into(), text.into()));
        let found = Variables::read(pairs.into_iter());
        let expected = json!({
            "cluster": ["a:1", "b:1"], "elastic": true, "admin_token": "1234567890123456",
        });
        assert_eq!(Value::Object(found.options), expected);
        assert_eq!(found.unknown, ["DQLITE_NODE_PORT"]);
    }
}
