//! The id of a build: a hash of the sources of the executable.
//!
//! The hash covers the executable's crates, `Cargo.toml` and `Cargo.lock`. So it is the same for
//! every copy of a commit, on every platform and compiler, and changes with an uncommitted edit.
//! The packaged crate `dqlite-cli` has an id of its own.
//!
//! The id does not come from git. A source distribution has no commit, two edited checkouts of one
//! commit differ, and a commit that changes no source should compile nothing.

use std::fs;
use std::path::{Path, PathBuf};

use hmac_sha256::Hash;

use crate::{Result, instruct, read};

/// The number of hexadecimal digits of an id.
const ID_DIGITS: usize = 12;
/// The files and directories of a crate that its build reads.
const CRATE_PARTS: [&str; 5] = ["Cargo.toml", "build.rs", "licenses", "packages.lock", "src"];
/// The crates of the workspace that the executable does not link. A new crate counts until it is
/// listed here, so an omission cannot give two builds the same id.
const UNLINKED_CRATES: [&str; 4] = [
    "dqlite-python",
    "dqlite-test-features",
    "dqlite-testkit",
    "sqlx-dqlite",
];

/// The sources of the executable.
#[derive(Debug)]
pub struct Sources {
    root: PathBuf,
    /// Files and directories, relative to the root. The separator is `/` on every system.
    parts: Vec<String>,
}

impl Sources {
    /// Finds the sources, given the directory of the crate `dqlite-cli`.
    pub fn of_executable(package: &Path) -> Result<Self> {
        let workspace = package.join("../..");
        // A packaged crate has no workspace around it. Its lock file has the checksums of the other
        // crates instead.
        let is_packaged = !workspace.join("crates/dqlite-cli").exists();

        let mut parts = vec!["Cargo.lock".to_owned()];
        let root = if is_packaged {
            parts.extend(CRATE_PARTS.map(str::to_owned));
            package.to_owned()
        } else {
            parts.push("Cargo.toml".to_owned());
            for name in source_names(&workspace.join("crates"))? {
                if !UNLINKED_CRATES.contains(&name.as_str()) {
                    parts.extend(CRATE_PARTS.map(|part| format!("crates/{name}/{part}")));
                }
            }
            workspace
        };

        // Cargo runs a build script at every build if the script watches a missing file.
        parts.retain(|part| root.join(part).exists());
        Ok(Self { root, parts })
    }

    /// Makes cargo run the build script again when a source is changed, added or removed.
    pub fn watch(&self) {
        for part in &self.parts {
            let path = self.root.join(part);
            instruct(&format!("rerun-if-changed={}", path.display()));
        }
    }

    /// Returns the id. It depends only on the names and the contents of the files.
    pub fn id(&self) -> Result<String> {
        let mut hash = Hash::new();
        for part in &self.parts {
            self.add(part, &mut hash)?;
        }

        let digits = hash.finalize().map(|byte| format!("{byte:02x}")).concat();
        Ok(digits[..ID_DIGITS].to_owned())
    }

    /// Adds a file, or all sources in a directory, to the hash.
    fn add(&self, part: &str, hash: &mut Hash) -> Result<()> {
        let path = self.root.join(part);
        if path.is_dir() {
            for name in source_names(&path)? {
                self.add(&format!("{part}/{name}"), hash)?;
            }
            return Ok(());
        }

        // On Windows, git ends the lines of a checkout with CR LF.
        let mut content = read(&path)?;
        content.retain(|byte| *byte != b'\r');
        hash.update(format!("{part}\0{}\0", content.len()));
        hash.update(content);
        Ok(())
    }
}

/// Returns the sorted names in a directory, without tests and the files that editors leave.
fn source_names(directory: &Path) -> Result<Vec<String>> {
    let failed = |error| format!("cannot list {}: {error}", directory.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        let is_left_by_editor = name.starts_with(['.', '#']) || name.ends_with('~');
        if !is_left_by_editor && name != "tests" {
            names.push(name.into_owned());
        }
    }

    names.sort();
    Ok(names)
}
