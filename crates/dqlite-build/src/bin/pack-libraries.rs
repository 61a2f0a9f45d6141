//! Puts the pinned packages of a node into this crate, so that its packaged form needs no network.
//!
//! With a directory as its argument, it puts all pinned packages there, also those of the tests.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs, process};

use dqlite_build::{Library, Package, Result, Search};

fn main() -> ExitCode {
    let scratch = env::temp_dir().join(format!("dqlite-pack-{}", process::id()));
    let directory = env::args_os().nth(1).map(PathBuf::from);
    let packed = pack(&Search::from_environment(&scratch), directory.as_deref());
    let _ = fs::remove_dir_all(scratch);
    if let Err(error) = packed {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn pack(search: &Search, directory: Option<&Path>) -> Result<()> {
    let mut packages = Package::all_locked()?;
    if directory.is_none() {
        packages.retain(|package| Library::OF_A_NODE.contains(&package.library));
    }

    fs::create_dir(&search.scratch)?;
    let mut files = Vec::new();
    for package in packages {
        let name = package.file_name();
        match search.content(&package) {
            Ok(content) => files.push((name, content)),
            Err(error) if search.is_pinned_only => return Err(error),
            Err(error) => eprintln!("warning: {name} is left out; builds will fetch it: {error}"),
        }
    }

    // Packages of an earlier lock file go.
    if directory.is_none() {
        let _ = fs::remove_dir_all(&search.packaged);
    }
    let directory = directory.unwrap_or(&search.packaged);
    fs::create_dir_all(directory)?;
    for (name, content) in files {
        fs::write(directory.join(name), content)?;
    }
    Ok(())
}
