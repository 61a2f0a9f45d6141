//! The list of the rules that the driver adds to raft must name real functions and tests.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

const LIST: &str = include_str!("../../src/driver/rules/mod.rs");

fn crates() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The text of each rule, from its number on.
fn rules() -> Vec<&'static str> {
    let rules: Vec<_> = LIST.split("//! ## ").skip(1).collect();
    assert!(!rules.is_empty());
    rules
}

/// The words in backticks of a rule's item `label`, except those of links.
fn names(rule: &'static str, label: &str) -> Vec<&'static str> {
    let item = rule.split("//! - ").find(|item| item.starts_with(label));
    let item = item.unwrap_or_else(|| panic!("no {label} in rule {rule}"));
    let words = item.split('`').skip(1).step_by(2);

    let names: Vec<_> = words.filter(|word| !word.contains("::")).collect();
    assert!(!names.is_empty(), "no names after {label} in rule {rule}");
    names
}

/// Adds the names of all tests in a folder that are not ignored, without their tier.
fn collect_tests(folder: &Path, tests: &mut HashSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_tests(&path, tests);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let source = fs::read_to_string(path).unwrap();
            for test in source.split("#[test]").skip(1) {
                if let Some(function) = test.trim_start().strip_prefix("fn ") {
                    let (name, _) = function.split_once('(').unwrap();
                    tests.insert(name.trim_start_matches("long_tier_").to_owned());
                }
            }
        }
    }
}

#[test]
fn rules_are_numbered_in_order_and_have_an_example() {
    for (number, rule) in (1..).zip(rules()) {
        assert!(rule.starts_with(&format!("{number}. ")), "{rule}");
        assert!(
            rule.contains("\n//! 1. ") && rule.contains("\n//! 2. "),
            "{rule}"
        );
    }
}

#[test]
fn each_test_that_a_rule_names_exists() {
    let mut tests = HashSet::new();
    for folder in ["dqlite-raft", "dqlite-node/src", "dqlite-cli/tests"] {
        collect_tests(&crates().join(folder), &mut tests);
    }

    for rule in rules() {
        for name in names(rule, "Tests:") {
            assert!(tests.contains(name), "the test {name} does not exist");
        }
    }
}

#[test]
fn each_function_that_a_rule_names_is_in_its_file() {
    let folders = ["dqlite-raft/src/driver", "dqlite-raft/src", "."].map(|it| crates().join(it));
    for rule in rules() {
        // Each file follows its functions.
        let mut functions = Vec::new();
        for name in names(rule, "Code:") {
            if !name.contains('.') {
                functions.push(name);
                continue;
            }

            let path = folders
                .iter()
                .map(|it| it.join(name))
                .find(|it| it.exists());
            let path = path.unwrap_or_else(|| panic!("the file {name} does not exist"));
            let source = fs::read_to_string(path).unwrap();
            for function in functions.drain(..) {
                let is_there = source.contains(&format!("fn {function}("));
                assert!(is_there, "{name} has no function {function}");
            }
        }
        assert_eq!(functions, [""; 0], "these functions have no file");
    }
}
