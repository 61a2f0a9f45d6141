//! Checks the dependency rules of ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The dependencies of one resolved build: each crate with its direct normal dependencies.
struct Graph(BTreeMap<String, BTreeSet<String>>);

impl Graph {
    /// Resolves the workspace as `cargo` would build it with these arguments.
    fn resolve(arguments: &[&str]) -> Self {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.toml");
        let output = Command::new(env!("CARGO"))
            .args([
                "metadata",
                "--format-version=1",
                "--locked",
                "--manifest-path",
            ])
            .arg(manifest)
            .args(arguments)
            .output()
            .expect("cargo runs");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let metadata: Value = serde_json::from_slice(&output.stdout).expect("metadata is JSON");
        let names: BTreeMap<&str, &str> = array(&metadata["packages"])
            .iter()
            .map(|package| (text(&package["id"]), text(&package["name"])))
            .collect();
        let edges = array(&metadata["resolve"]["nodes"]).iter().map(|node| {
            let normal = array(&node["deps"]).iter().filter(|dependency| {
                array(&dependency["dep_kinds"])
                    .iter()
                    .any(|kind| kind["kind"].is_null())
            });
            let pulled = normal.map(|dependency| names[text(&dependency["pkg"])].to_owned());
            (names[text(&node["id"])].to_owned(), pulled.collect())
        });
        Self(edges.collect())
    }

    fn direct(&self, name: &str) -> &BTreeSet<String> {
        self.0
            .get(name)
            .unwrap_or_else(|| panic!("no crate {name}"))
    }

    fn ours(&self, name: &str) -> BTreeSet<&str> {
        self.direct(name)
            .iter()
            .map(String::as_str)
            .filter(|d| OURS.contains(d))
            .collect()
    }

    fn tree(&self, name: &str) -> BTreeSet<&str> {
        let mut seen = BTreeSet::new();
        let mut next = vec![name];
        while let Some(name) = next.pop() {
            for pulled in self.direct(name) {
                if seen.insert(pulled.as_str()) {
                    next.push(pulled);
                }
            }
        }
        seen
    }
}

const OURS: [&str; 17] = [
    "dqlite",
    "dqlite-archive",
    "dqlite-health",
    "dqlite-http",
    "dqlite-cli",
    "dqlite-client",
    "dqlite-control",
    "dqlite-log",
    "dqlite-node",
    "dqlite-proto",
    "dqlite-python",
    "dqlite-raft",
    "dqlite-raft-sys",
    "dqlite-store",
    "dqlite-testkit",
    "dqlite-tls",
    "sqlx-dqlite",
];

fn array(value: &Value) -> &[Value] {
    value.as_array().expect("an array")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

#[test]
fn crates_depend_on_allowed_crates_only() {
    let graph = Graph::resolve(&[]);
    let allowed = [
        ("dqlite-proto", &[][..]),
        ("dqlite-raft-sys", &[]),
        ("dqlite-log", &[]),
        ("dqlite-raft", &["dqlite-log", "dqlite-raft-sys"]),
        ("dqlite-store", &["dqlite-log"]),
        ("dqlite-tls", &["dqlite-proto"]),
        ("dqlite-client", &["dqlite-proto", "dqlite-tls"]),
        ("dqlite-control", &["dqlite-client"]),
        ("sqlx-dqlite", &["dqlite-client"]),
        (
            "dqlite-health",
            &["dqlite-client", "dqlite-control", "dqlite-proto"],
        ),
        (
            "dqlite-archive",
            &["dqlite-client", "dqlite-proto", "dqlite-tls"],
        ),
        (
            "dqlite-http",
            &["dqlite-client", "dqlite-proto", "dqlite-tls"],
        ),
        (
            "dqlite-node",
            &[
                "dqlite-archive",
                "dqlite-client",
                "dqlite-control",
                "dqlite-health",
                "dqlite-http",
                "dqlite-log",
                "dqlite-proto",
                "dqlite-raft",
                "dqlite-store",
                "dqlite-tls",
            ],
        ),
        ("dqlite", &["dqlite-client", "dqlite-control"]),
        (
            "dqlite-cli",
            &[
                "dqlite",
                "dqlite-archive",
                "dqlite-client",
                "dqlite-control",
                "dqlite-health",
                "dqlite-node",
                "dqlite-proto",
                "dqlite-store",
            ],
        ),
        (
            "dqlite-python",
            &["dqlite", "dqlite-client", "dqlite-proto"],
        ),
        (
            "dqlite-testkit",
            &["dqlite", "dqlite-client", "dqlite-proto"],
        ),
    ];
    for (name, may) in allowed {
        let beyond: Vec<_> = graph
            .ours(name)
            .into_iter()
            .filter(|known| !may.contains(known))
            .collect();
        assert!(beyond.is_empty(), "{name} must not depend on {beyond:?}");
    }
}

#[test]
fn protocol_depends_on_no_crate_with_io() {
    let graph = Graph::resolve(&[]);
    let known: Vec<_> = graph
        .direct("dqlite-proto")
        .iter()
        .map(String::as_str)
        .collect();
    assert_eq!(known, ["bytes", "siphasher", "thiserror"]);
}

#[test]
fn native_module_has_no_tokio() {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.toml");
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--locked",
            "-p",
            "dqlite-python",
            "-e",
            "normal",
            "--prefix",
            "none",
        ])
        .arg("--manifest-path")
        .arg(manifest)
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let tree = String::from_utf8_lossy(&output.stdout);
    assert!(
        tree.contains("dqlite-client v"),
        "the tree was read:\n{tree}"
    );
    assert!(
        !tree.lines().any(|line| line.starts_with("tokio ")),
        "tokio in the tree:\n{tree}"
    );
}

#[test]
fn applications_link_neither_sqlite_nor_raft() {
    // The feature `beside-executable` names dqlite-cli. The linker takes nothing from that crate or
    // from its dependencies, as long as its library is empty.
    let library = include_str!("../../../dqlite-cli/src/lib.rs");
    assert!(library.lines().all(|line| line.starts_with("//!")));
    let mut graph = Graph::resolve(&["--all-features"]);
    graph.0.insert("dqlite-cli".to_owned(), BTreeSet::new());

    for name in ["dqlite", "dqlite-python"] {
        let tree = graph.tree(name);
        assert!(tree.contains("dqlite-proto"), "the tree of {name} was read");
        for library in ["libsqlite3-sys", "dqlite-raft-sys", "object_store"] {
            assert!(!tree.contains(library), "{name} links {library}");
        }
    }
}
