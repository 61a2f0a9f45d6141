//! Compares the documentation of the options with their table.
//!
//! After a change of the table, `UPDATE_OPTIONS=1 cargo test -p dqlite-control` updates the files.

use std::path::{Path, PathBuf};
use std::{env, fs};

use dqlite_control::options::{all, find, markdown_row, markdown_table, python_class};
use serde_json::Value;

/// Options that the signature of the Python class `Node` contains.
const PYTHON_ARGUMENTS: &[&str] = &[
    "address",
    "data_dir",
    "node_id",
    "bind_address",
    "cluster",
    "busy_timeout_ms",
    "network_latency_ms",
    "on_damage",
];

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Fails if a file does not have the expected text, or writes it if that is requested.
fn check(file: &str, current: &str, expected: &str) {
    if current == expected {
        return;
    }
    assert!(
        env::var_os("UPDATE_OPTIONS").is_some(),
        "{file} does not match the table of options: run UPDATE_OPTIONS=1 cargo test -p \
         dqlite-control"
    );
    fs::write(path(file), expected).expect("the file is written");
}

#[test]
fn rust_documentation_matches_table() {
    let file = "crates/dqlite/src/node/builder/options.md";
    check(file, &read(file), &markdown_table());
}

/// The manual groups the options in several tables, so only the rows are compared.
#[test]
fn manual_matches_table() {
    let file = "docs/options.md";
    let text = read(file);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let section = lines.iter().position(|line| line == "## Node options");
    let section = section.expect("a section `Node options`");
    let mut previous = section;
    // Only dqlitepy needs an option without effect.
    for option in all().filter(|option| !option.description.starts_with("Has no effect")) {
        let start = format!("| `{}` |", option.name);
        let row = markdown_row(option);
        let found = lines
            .iter()
            .skip(section)
            .position(|line| line.starts_with(&start));
        if let Some(offset) = found {
            let at = section + offset;
            lines[at] = row;
            previous = at;
        } else {
            previous += 1;
            lines.insert(previous, row);
        }
    }
    check(file, &text, &(lines.join("\n") + "\n"));
}

#[test]
fn python_class_matches_table() {
    let file = "python/dqlite/_node/options.py";
    let text = read(file);
    let end = "\n\ndef present(";
    let (before, rest) = text.split_once("class NodeOptions(").expect("the class");
    let (_, after) = rest.split_once(end).expect("the function after the class");
    let class = python_class(PYTHON_ARGUMENTS);
    check(file, &text, &format!("{before}{class}{end}{after}"));
}

#[test]
fn python_signature_has_the_same_defaults() {
    let text = read("python/dqlite/node.py");
    let (_, rest) = text
        .split_once("    def __init__(\n")
        .expect("the constructor");
    let (arguments, _) = rest.split_once("**options").expect("further options");
    let mut names = Vec::new();
    for line in arguments.lines() {
        let Some((name, rest)) = line.trim().trim_end_matches(',').split_once(": ") else {
            continue;
        };
        if name == "on_event" {
            continue;
        }
        let option = find(name).unwrap_or_else(|| panic!("{name} is not in the table"));
        names.push(name);
        let default = match rest.split_once(" = ") {
            None | Some((_, "None")) => continue,
            Some((_, text)) => serde_json::from_str::<Value>(text).expect("a JSON value"),
        };
        assert_eq!(option.default(), default, "{name}");
    }
    assert_eq!(names, PYTHON_ARGUMENTS);
}
