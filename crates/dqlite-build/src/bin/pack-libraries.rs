//! Puts the locked packages into this crate, so that its packaged form needs no network.

use std::process::ExitCode;
use std::{env, fs, process};

use dqlite_build::{Library, Package, Result, Search};

fn main() -> ExitCode {
    let scratch = env::temp_dir().join(format!("dqlite-pack-{}", process::id()));
    let packed = pack(&Search::from_environment(&scratch));
    let _ = fs::remove_dir_all(scratch);
    if let Err(error) = packed {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn pack(search: &Search) -> Result<()> {
    fs::create_dir(&search.scratch)?;
    let mut files = Vec::new();
    for architecture in ["amd64", "arm64"] {
        for library in Library::OF_A_NODE {
            let package = Package::locked(library, architecture)?;
            files.push((package.file_name(), search.content(&package)?));
        }
    }
    // Packages of an earlier lock file go.
    let _ = fs::remove_dir_all(&search.packaged);
    fs::create_dir(&search.packaged)?;
    for (name, content) in files {
        fs::write(search.packaged.join(name), content)?;
    }
    Ok(())
}
