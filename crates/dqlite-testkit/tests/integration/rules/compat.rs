//! What only programs for earlier versions need stays in `compat`.
//!
//! The compiler reports the use of a deprecated item. It cannot deprecate a former name that is a
//! re-export, so these tests look for such paths.

use super::imports::expand;
use super::sources::{Source, assert_none, sources};

/// Modules, with the names in them that lead into `compat`.
const FORMER_PATHS: [(&str, &str); 8] = [
    ("crate", "compat"),
    (
        "proto",
        "cluster code frame name reply slots suspects trace tuple wire",
    ),
    ("dqlite_client", "breaker cluster rerun"),
    ("capture", "Found Walk"),
    ("in_flight_record", "Suspect Suspects"),
    ("message", "Asked"),
    ("response", "Asked"),
    ("outcome", "After Call Verdict"),
];

/// These list the hidden command and flags of the executable.
const COMMAND_LINES: [&str; 2] = [
    "crates/dqlite-cli/src/commands/node/mod.rs",
    "crates/dqlite-cli/src/commands/node/recover/mod.rs",
];

fn present_sources() -> impl Iterator<Item = Source> {
    let is_present = |path: &str| !path.contains("compat") && !path.ends_with("released_api.rs");
    sources(&[".rs"])
        .into_iter()
        .filter(move |source| is_present(&source.path))
}

/// The paths into `compat`, apart from the re-exports that keep them.
fn former_paths(text: &str) -> Vec<String> {
    let (text, mut found) = (text.replace("pub use crate::compat::", ""), Vec::new());
    for (module, names) in FORMER_PATHS {
        for (at, start) in text.match_indices(&format!("{module}::")) {
            let mut paths = Vec::new();
            expand(&text[at + start.len()..], Vec::new(), &mut paths);
            let used = paths.iter().filter_map(|path| path.first());
            let former = used.filter(|used| names.split(' ').any(|name| name == *used));
            found.extend(former.map(|name| format!("{start}{name}")));
        }
    }
    found
}

#[test]
fn nothing_else_imports_compat() {
    let mut places = Vec::new();
    for Source { path, text } in present_sources() {
        if !COMMAND_LINES.contains(&path.as_str()) {
            places.extend(
                former_paths(&text)
                    .iter()
                    .map(|name| format!("{path}: {name}")),
            );
        }
    }
    assert_none("use the present names", &places);
}

#[test]
fn former_paths_are_found_in_lists_and_not_in_re_exports() {
    let text = "pub use crate::compat::A; use dqlite_proto::{Code, wire::Reader, framing};";
    assert_eq!(former_paths(text), ["proto::wire"]);
    assert_eq!(former_paths("use crate::compat::A;"), ["crate::compat"]);
}

/// Public names, which stand in backticks, keep these words.
#[test]
fn comments_say_neither_engine_nor_gateway() {
    let mut places = Vec::new();
    for Source { path, text } in present_sources() {
        for (number, line) in (1..).zip(text.to_lowercase().lines()) {
            let comment = line.trim_start().strip_prefix("//").unwrap_or_default();
            let mut prose = comment.split('`').step_by(2);
            if prose.any(|text| text.contains("engine") || text.contains("gateway")) {
                places.push(format!("{path}:{number}"));
            }
        }
    }
    assert_none("say libdqlite, raft, node or upstream", &places);
}
