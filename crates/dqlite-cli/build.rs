//! Sets the link arguments of `dqlite-raft`, collects the licences, and computes the id of the
//! build.

use std::path::{Path, PathBuf};
use std::{env, fs};

use dqlite_build::{Result, Sources};

fn main() -> Result<()> {
    // The path is relative, because two checkouts can share a target directory. With absolute
    // paths, cargo would watch the files of the checkout that was built first.
    let sources = Sources::of_executable(Path::new("."))?;
    sources.watch();
    println!("cargo::rustc-env=DQLITE_BUILD_ID={}", sources.id()?);

    // The feature `embedded` of the crate `dqlite` finds the version by this heading.
    let heading = concat!(
        "Licences of dqlite ",
        env!("CARGO_PKG_VERSION"),
        "\n\nIts own code is under MIT OR Apache-2.0.\n\n"
    );
    let directory = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    let libraries = dqlite_build::LICENSES.join("\n");
    // `tools/generate-licenses` writes this file.
    let crates = fs::read_to_string("licenses/crates.txt")?;
    let text = format!("{heading}{libraries}\n{crates}");
    fs::write(directory.join("licenses.txt"), text)?;

    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        dqlite_build::wrap_replaced_functions();
    }
    Ok(())
}
