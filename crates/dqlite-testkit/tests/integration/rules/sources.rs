//! Checks the rules of CONTRIBUTING.md that concern source files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MAX_COLUMNS: usize = 100;

pub(super) struct Source {
    pub(super) path: String,
    pub(super) text: String,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns all files with these extensions that are under version control or not ignored.
pub(super) fn sources(extensions: &[&str]) -> Vec<Source> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .expect("git runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout)
        .expect("paths are UTF-8")
        .lines()
        .filter(|path| extensions.iter().any(|extension| path.ends_with(extension)))
        .filter_map(|path| {
            let text = fs::read_to_string(root().join(path)).ok()?;
            Some(Source {
                path: path.to_owned(),
                text,
            })
        })
        .collect()
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.starts_with("fuzz/")
}

pub(super) fn assert_none(problem: &str, places: &[String]) {
    assert!(places.is_empty(), "{problem}:\n{}", places.join("\n"));
}

#[test]
fn lines_have_at_most_100_columns() {
    let mut long = Vec::new();
    for source in sources(&[".rs", ".py", ".pyi"]) {
        for (number, line) in source.text.lines().enumerate() {
            if line.chars().count() > MAX_COLUMNS {
                long.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none("lines over 100 columns", &long);
}

#[test]
fn rust_files_begin_with_a_description() {
    let undescribed: Vec<_> = sources(&[".rs"])
        .into_iter()
        .filter(|source| !source.text.starts_with("//!") && !source.text.starts_with("#!["))
        .map(|source| source.path)
        .collect();
    assert_none("files without a description at the top", &undescribed);
}

#[test]
fn unsafe_only_in_allowed_files() {
    let allowed = [
        "crates/dqlite-raft-sys/src/",
        "crates/dqlite-raft/src/libdqlite/",
        "crates/dqlite-raft/src/memory_advice.rs",
        "crates/dqlite-raft/src/process.rs",
        "crates/dqlite-store/src/sqlite/vfs/",
        "crates/dqlite-python/src/values/arrow/import.rs",
    ];
    let misplaced: Vec<_> = sources(&[".rs"])
        .into_iter()
        .filter(|source| !is_test(&source.path))
        .filter(|source| !allowed.iter().any(|path| source.path.starts_with(path)))
        .filter(|source| source.text.contains("unsafe {") || source.text.contains("unsafe fn"))
        .map(|source| source.path)
        .collect();
    assert_none(
        "unsafe outside the files that CONTRIBUTING.md allows",
        &misplaced,
    );
}

#[test]
fn no_unfinished_work_markers() {
    let marks = [
        "TO".to_owned() + "DO",
        "FIX".to_owned() + "ME",
        "todo".to_owned() + "!(",
    ];
    let mut found = Vec::new();
    for source in sources(&[".rs", ".py", ".pyi", ".md", ".mk", "Makefile"]) {
        for (number, line) in source.text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark.as_str())) {
                found.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none("work left in comments", &found);
}

#[test]
fn lints_are_expected_not_allowed() {
    let silenced: Vec<_> = sources(&[".rs"])
        .into_iter()
        .filter(|source| !source.path.ends_with("rules/sources.rs"))
        .filter(|source| source.text.contains("#[allow(") || source.text.contains("#![allow("))
        .map(|source| source.path)
        .collect();
    assert_none("use #[expect(lint, reason = ...)]", &silenced);
}

#[test]
fn changed_defaults_are_in_the_changelog() {
    let read = |path| fs::read_to_string(root().join(path)).expect(path);
    let (accepted, changelog) = (read("tools/accepted-api-changes.txt"), read("CHANGELOG.md"));

    // The list has each path to a method. The changelog needs only one with the same class.
    let is_named = |function: &str| {
        let dot = function.rmatch_indices('.').nth(1);
        let name = dot.map_or(function, |(at, _)| &function[at + 1..]);
        changelog.contains(&format!("{name}`"))
    };
    let unnamed: Vec<_> = accepted
        .lines()
        .filter_map(|line| line.strip_suffix(": Parameter default was changed"))
        .filter(|function| !is_named(function))
        .map(str::to_owned)
        .collect();
    assert_none("changed defaults that the changelog lacks", &unnamed);
}
