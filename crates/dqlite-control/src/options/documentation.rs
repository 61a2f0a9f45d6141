//! Documentation that is generated from the table.

use std::fmt::Write as _;

use serde_json::Value;

use super::{NodeConfig, OptionSpec, ValueType, all};

/// The column at which the descriptions in [`help_text`] end.
const HELP_COLUMNS: usize = 96;

/// Returns all options as a Markdown table.
pub fn markdown_table() -> String {
    let mut table = String::from(
        "| option | value | default | at run time | description |\n|---|---|---|---|---|\n",
    );
    for option in all() {
        table.push_str(&markdown_row(option));
        table.push('\n');
    }
    table
}

/// Returns the row of one option in [`markdown_table`].
pub fn markdown_row(option: &OptionSpec) -> String {
    format!(
        "| `{}` | {} | {} | {} | {} |",
        option.name,
        type_text(option),
        default_cell(option),
        if option.changes_at_runtime { "yes" } else { "" },
        option.description,
    )
}

/// Returns the options of the node process as text for a terminal.
pub fn help_text() -> String {
    help_of(NodeConfig::OPTIONS.iter(), "  ")
}

/// Returns the Python class `NodeOptions`, without fields for the options in `omitted`.
pub fn python_class(omitted: &[&str]) -> String {
    let mut fields = String::new();
    for option in all().filter(|option| !omitted.contains(&option.name)) {
        // Writing to a String cannot fail.
        let _ = writeln!(
            fields,
            "    {}: {} | None",
            option.name,
            python_type(option)
        );
    }
    let help = help_of(all(), "    ");
    format!(
        "class NodeOptions(TypedDict, total=False):\n    \"\"\"Options of a node. None means the \
         default; times without a unit are in seconds.\n\n{help}    \"\"\"\n\n{fields}"
    )
}

fn help_of(options: impl Iterator<Item = &'static OptionSpec>, indent: &str) -> String {
    let mut help = String::new();
    for option in options {
        let default = match default_text(option) {
            _ if option.is_required() => "; required".to_owned(),
            Some(default) => format!("; default {default}"),
            None => String::new(),
        };
        // Writing to a String cannot fail.
        let _ = writeln!(
            help,
            "{indent}{}: {}{default}",
            option.name,
            type_text(option)
        );
        for line in wrap(option.description, HELP_COLUMNS - indent.len() - 4) {
            let _ = writeln!(help, "{indent}    {line}");
        }
    }
    help
}

fn type_text(option: &OptionSpec) -> String {
    if option.is_path_list() {
        return "list of paths".to_owned();
    }
    option.value_type.to_string()
}

fn default_cell(option: &OptionSpec) -> String {
    match default_text(option) {
        _ if option.is_required() => "required".into(),
        Some(text) => format!("`{text}`"),
        None => String::new(),
    }
}

/// Returns the default as text, or `None` if it is empty or chosen by the node.
fn default_text(option: &OptionSpec) -> Option<String> {
    match option.default() {
        Value::Null | Value::Object(_) => None,
        Value::String(text) => Some(text),
        Value::Array(parts) => {
            let parts: Vec<String> = parts.iter().map(number_text).collect();
            (!parts.is_empty()).then(|| parts.join(", "))
        }
        other => Some(number_text(&other)),
    }
}

/// Returns `10.0` as `10`.
fn number_text(value: &Value) -> String {
    let text = value.to_string();
    text.strip_suffix(".0").map_or(text.clone(), str::to_owned)
}

fn python_type(option: &OptionSpec) -> String {
    let name = match option.value_type {
        ValueType::Address
        | ValueType::ListenAddress
        | ValueType::DnsName
        | ValueType::Secret
        | ValueType::Keyword([]) => "str",
        ValueType::AddressList | ValueType::NamePatterns | ValueType::Networks => "Sequence[str]",
        ValueType::Path if option.is_path_list() => "Sequence[Path]",
        ValueType::Path => "Path",
        ValueType::PathOrBool => "Path | bool",
        ValueType::UnsignedId { .. } | ValueType::Integer(..) | ValueType::OddInteger(..) => "int",
        ValueType::Seconds(..) => "float",
        ValueType::Retention(..) => "float | str",
        ValueType::Bool => "bool",
        ValueType::Keepalive => "tuple[int, int, int]",
        ValueType::Environment => "Mapping[str, str]",
        ValueType::Keyword(keywords) => {
            return format!("Literal[\"{}\"]", keywords.join("\", \""));
        }
    };
    name.to_owned()
}

/// Splits a text into lines of at most `columns` characters.
fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last().map_or(0, |line| line.chars().count());
        if line > 0 && line + 1 + word.chars().count() > columns {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}
