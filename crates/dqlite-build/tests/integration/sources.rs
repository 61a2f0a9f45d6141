//! The id of a build, from small trees of sources.

use std::collections::BTreeSet;
use std::fs;

use dqlite_build::Sources;
use tempfile::TempDir;

const WORKSPACE: [&str; 7] = [
    "Cargo.lock",
    "Cargo.toml",
    "crates/dqlite-build/packages.lock",
    "crates/dqlite-cli/build.rs",
    "crates/dqlite-cli/src/main.rs",
    "crates/dqlite-node/Cargo.toml",
    "crates/dqlite-node/src/admin/console/cluster.html",
];
const TEXT: &str = "one\ntwo\n";

struct Tree(TempDir);

impl Tree {
    fn new(files: &[&str], text: &str) -> Self {
        let tree = Self(TempDir::new().unwrap());
        for file in files {
            tree.write(file, text);
        }
        tree
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.0.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn id(&self) -> String {
        self.id_of("crates/dqlite-cli")
    }

    fn id_of(&self, package: &str) -> String {
        let sources = Sources::of_executable(&self.0.path().join(package));
        sources.unwrap().id().unwrap()
    }
}

#[test]
fn same_sources_have_one_id_in_any_place_and_with_any_line_ends() {
    let id = Tree::new(&WORKSPACE, TEXT).id();
    assert_eq!(id.len(), 12);

    let mut reversed = WORKSPACE;
    reversed.reverse();
    assert_eq!(Tree::new(&reversed, "one\r\ntwo\r\n").id(), id);
}

#[test]
fn each_change_of_a_source_gives_another_id() {
    let tree = Tree::new(&WORKSPACE, TEXT);
    let mut ids = BTreeSet::from([tree.id()]);

    let added = ["crates/dqlite-cli/src/new.rs", "crates/new/src/lib.rs"];
    for file in WORKSPACE.into_iter().chain(added) {
        tree.write(file, "other");
        assert!(ids.insert(tree.id()), "{file}");
    }

    let source = tree.0.path().join(added[0]);
    let renamed = source.with_file_name("newer.rs");
    fs::rename(source, &renamed).unwrap();
    assert!(ids.insert(tree.id()));
    fs::remove_file(renamed).unwrap();
    assert!(ids.insert(tree.id()));
}

#[test]
fn files_that_are_not_compiled_keep_the_id() {
    let tree = Tree::new(&WORKSPACE, TEXT);
    let id = tree.id();
    for file in [
        ".git/HEAD",
        "PKG-INFO",
        "README.md",
        "crates/dqlite-build/packages/libdqlite.deb",
        "crates/dqlite-cli/src/.main.rs.swp",
        "crates/dqlite-cli/src/main.rs~",
        "crates/dqlite-cli/tests/main.rs",
        "crates/dqlite-node/src/tests/mod.rs",
        "crates/dqlite-testkit/src/lib.rs",
    ] {
        tree.write(file, TEXT);
        assert_eq!(tree.id(), id, "{file}");
    }
}

#[test]
fn packaged_crate_has_the_id_of_its_own_files() {
    let package = "vendor/dqlite-cli";
    let files = ["Cargo.lock", "src/main.rs"].map(|file| format!("{package}/{file}"));
    let tree = Tree::new(&files.each_ref().map(String::as_str), TEXT);
    let mut ids = BTreeSet::from([tree.id_of(package)]);

    // These belong to the project that has unpacked the crate.
    for file in ["Cargo.lock", "crates/shop/src/lib.rs"] {
        tree.write(file, TEXT);
        assert!(ids.contains(&tree.id_of(package)), "{file}");
    }
    for file in &files {
        tree.write(file, "other");
        assert!(ids.insert(tree.id_of(package)), "{file}");
    }
}
